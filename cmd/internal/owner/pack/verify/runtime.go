package verify

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/internal/tools"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

const agentName = "form-guest-confidential"

// addRuntime judges the runtime of a confidential base. The owner has chosen the base, so its root proves
// nothing until it has been compared with the images. files is nil without them.
func (v Verifier) addRuntime(ctx context.Context, r *chain.Report, files *foundPack) error {
	b := r.Base()
	if b == nil || b.Runtime == nil {
		return nil
	}
	r.Runtime = &chain.Runtime{
		Firmware: b.Firmware.SHA256, Kernel: b.Kernel.SHA256, Initramfs: b.Initrd.SHA256, Agent: b.Runtime.Agent, Packages: runtimePackages(b),
	}
	r.Add(chain.KindInputs, chain.Unchecked, "the firmware has the SHA-256 %x, the kernel %x, and the initramfs %x; the base says that they come from %q",
		[]byte(b.Firmware.SHA256), []byte(b.Kernel.SHA256), []byte(b.Initrd.SHA256), r.Runtime.Packages)
	isOwn, agent := v.compareAgent(b.Runtime.Agent)
	doubts := []string{agent}
	isKnownLine := b.Runtime.CommandLine == base.OwnCommandLine()
	if !isKnownLine {
		doubts = append(doubts, fmt.Sprintf("the kernel's command line is not that of this version: %q", b.Runtime.CommandLine))
	}
	if files == nil {
		r.Add(chain.KindRuntime, chain.Unchecked, "only the base's author says what boots; to compare that with the files, add --from; by that word, %s",
			strings.Join(doubts, ", and "))
		return nil
	}
	isTrusted, err := v.isTrustedBoot(ctx, files.store, b)
	if err != nil {
		return err
	} else if !isTrusted {
		doubts = append(doubts,
			"the firmware, kernel, initramfs and modules are not those of a base that you trust; build one with form base build --confidential, or name one with --base")
	}
	lie, err := findRuntimeLie(ctx, files, b)
	switch {
	case err != nil:
		return err
	case lie != "":
		r.Add(chain.KindRuntime, chain.Failed, "%s", lie)
	case isOwn && isKnownLine && isTrusted:
		r.Add(chain.KindRuntime, chain.OK,
			"the files have the measured hashes and dm-verity roots, the firmware, kernel, initramfs and modules are those of a base that you trust, the kernel's command line is that of this version, and %s", agent)
	default:
		r.Add(chain.KindRuntime, chain.Unchecked, "the files have the measured hashes and dm-verity roots; %s", strings.Join(doubts, ", and "))
	}
	return nil
}

// findRuntimeLie returns "" if the roots describe their images truly.
func findRuntimeLie(ctx context.Context, files *foundPack, b *rootnode.Base) (string, error) {
	if err := base.CheckRuntime(files.store, b); errors.Is(err, base.ErrUntrue) {
		return err.Error(), nil
	} else if err != nil {
		return "", err
	}
	_, pack, _, err := files.roots[0].Open()
	if err != nil {
		return "", err
	}
	var layers []rootnode.Entry
	if pack != nil {
		layers = pack.Layers
	}
	failure, err := packer.CheckVerityRoots(ctx, files.store, slices.Concat(layers, []rootnode.Entry{b.Modules, b.Rootfs}))
	if err != nil || failure == nil {
		return "", err
	}
	return failure.Text, nil
}

func (v Verifier) compareAgent(sum []byte) (isOwn bool, text string) {
	path, err := v.Agent, error(nil)
	if path == "" {
		path, err = tools.FindBesideSelf(agentName)
	}
	var program []byte
	if err == nil {
		program, err = os.ReadFile(path)
	}
	switch own := sha256.Sum256(program); {
	case err != nil:
		return false, fmt.Sprintf("the agent %x is unknown, because there is no readable %s beside form", sum, agentName)
	case !bytes.Equal(own[:], sum):
		return false, fmt.Sprintf("the agent %x is unknown: it differs from %s", sum, path)
	}
	return true, fmt.Sprintf("the agent %x equals %s", sum, path)
}

func runtimePackages(b *rootnode.Base) []string {
	return slices.DeleteFunc(slices.Clone(b.Packages), func(line string) bool {
		return !strings.HasPrefix(line, "ovmf") && !strings.HasPrefix(line, "linux-image-")
	})
}

// isTrustedBoot reports whether b has the firmware, kernel, initramfs and modules of a base that the user trusts: the
// one that Verifier.Base names, or else any that was built or imported from a file on this machine. checked has b.
func (v Verifier) isTrustedBoot(ctx context.Context, checked *store.Store, b *rootnode.Base) (_ bool, err error) {
	if id, err := cid.Decode(v.Base); err == nil {
		if named, err := checked.Base(ctx, id); err == nil {
			return bootsAlike(named, b), nil
		}
	}
	var trusted []*rootnode.Base
	if v.hasStore() {
		err = v.Store.Use(ctx, func(s *store.Store) (err error) {
			trusted, err = v.listTrustedBases(ctx, s)
			return err
		})
	}
	if err == nil && v.Base != "" && len(trusted) == 0 {
		err = usererr.Errorf(api.ExitNotFound, "--base: %.80q is neither the pack's base nor a base on this machine", v.Base).
			Hint("import it first: {form base import FILE.car}")
	}
	return slices.ContainsFunc(trusted, func(t *rootnode.Base) bool { return bootsAlike(t, b) }), err
}

// hasStore keeps a visitor's check from creating a store.
func (v Verifier) hasStore() bool {
	if v.Store == nil {
		return false
	}
	_, err := os.Stat(v.Store.Dir)
	return !errors.Is(err, os.ErrNotExist)
}

func (v Verifier) listTrustedBases(ctx context.Context, s *store.Store) (trusted []*rootnode.Base, err error) {
	names, err := s.Names()
	if err != nil {
		return nil, err
	}
	if id, err := cid.Decode(v.Base); err == nil {
		names = []store.Name{{Name: v.Base, CID: id}}
	}
	for _, n := range names {
		if n.Name != v.Base && (v.Base != "" || len(n.Publisher) > 0) {
			continue
		}
		if b, err := s.Base(ctx, n.CID); err == nil {
			trusted = append(trusted, b)
		} else if !errors.Is(err, store.ErrNotFound) {
			return nil, err
		}
	}
	return trusted, nil
}

func bootsAlike(x, y *rootnode.Base) bool {
	same := func(x, y rootnode.Entry) bool {
		return bytes.Equal(x.SHA256, y.SHA256) && bytes.Equal(x.Verity, y.Verity)
	}
	return same(x.Firmware, y.Firmware) && same(x.Kernel, y.Kernel) && same(x.Initrd, y.Initrd) && same(x.Modules, y.Modules)
}
