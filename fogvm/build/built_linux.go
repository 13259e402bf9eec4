package build

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/store/formfile"
)

// describeResult makes the checks that need the finished files.
func (b *builder) describeResult() (*Built, error) {
	if err := b.finalizeUsers(); err != nil {
		return nil, err
	}
	if err := b.checkInit(); err != nil {
		return nil, err
	}
	b.lintPack()
	built := &Built{
		Layers: b.layers, LayerSteps: b.layerSteps, Steps: len(b.plan), CachedSteps: b.cached,
		Warnings: slices.Concat(b.ctxDir.warnings, b.warnings), UIDs: b.listUIDs(), Init: b.File.Init,
	}
	built.Source, built.Lock = b.finishSource()
	return built, nil
}

func (b *builder) listUIDs() map[string]int {
	uids := map[string]int{}
	for _, u := range b.File.Users {
		uids[u.Username] = b.users.Users[u.Username].UID
	}
	return uids
}

const systemdPath = "/usr/lib/systemd/systemd"

func (b *builder) checkInit() error {
	if b.File.Init != formfile.Systemd {
		return nil
	}
	if st, _, unsure := b.statInSteps(systemdPath); st != nil || unsure && b.base.Systemd {
		return nil
	}
	if !b.File.InitWritten {
		b.File.Init = formfile.DefaultInit
		return nil
	}
	return fmt.Errorf("%s: INIT systemd: neither the base %s nor a step installs systemd: write INSTALL systemd-sysv, or INIT agent", b.File.Source, b.File.From)
}
