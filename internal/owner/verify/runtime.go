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

	"github.com/formthefog/formation/fogvm/base"
	"github.com/formthefog/formation/internal/confidential/chain"
	"github.com/formthefog/formation/internal/packing/packer"
	"github.com/formthefog/formation/internal/tools"
	"github.com/formthefog/formation/store"
)

const agentName = "form-guest-confidential"

// addRuntime judges the runtime of a confidential base. The owner has chosen the base, so its root proves
// nothing until it has been compared with the images. files is nil without them.
func (v Verifier) addRuntime(ctx context.Context, r *chain.Report, files *foundPack) error {
	b := r.Base()
	if b == nil || b.Runtime == nil {
		return nil
	}
	r.Runtime = &chain.Runtime{Firmware: b.Firmware.SHA256, Kernel: b.Kernel.SHA256, Initramfs: b.Initrd.SHA256, Agent: b.Runtime.Agent, Packages: runtimePackages(b)}
	r.Add(chain.KindInputs, chain.Unchecked, "the firmware has the SHA-256 %x, the kernel %x, and the initramfs %x; the base says that they come from %q",
		[]byte(b.Firmware.SHA256), []byte(b.Kernel.SHA256), []byte(b.Initrd.SHA256), r.Runtime.Packages)
	isOwn, agent := v.compareAgent(b.Runtime.Agent)
	doubts := []string{agent}
	isKnownLine := b.Runtime.CommandLine == base.OwnCommandLine()
	if !isKnownLine {
		doubts = append(doubts, fmt.Sprintf("the kernel's command line is not that of this version: %q", b.Runtime.CommandLine))
	}
	if files == nil {
		r.Add(chain.KindRuntime, chain.Unchecked, "only the base's author says what boots; to compare that with the files, add --from; by that word, %s", strings.Join(doubts, ", and "))
		return nil
	}
	isTrusted, err := v.isTrustedBoot(ctx, files.store, b)
	if err != nil {
		return err
	} else if !isTrusted {
		doubts = append(doubts, "the firmware, kernel, initramfs and modules are not those of a base that you trust; build one with form base build --confidential, or name one with --base")
	}
	lie, err := findRuntimeLie(ctx, files, b)
	switch {
	case err != nil:
		return err
	case lie != "":
		r.Add(chain.KindRuntime, chain.Failed, "%s", lie)
	case isOwn && isKnownLine && isTrusted:
		r.Add(chain.KindRuntime, chain.OK, "the files have the measured hashes and dm-verity roots, the firmware, kernel, initramfs and modules are those of a base that you trust, the kernel's command line is that of this version, and %s", agent)
	default:
		r.Add(chain.KindRuntime, chain.Unchecked, "the files have the measured hashes and dm-verity roots; %s", strings.Join(doubts, ", and "))
	}
	return nil
}

// findRuntimeLie returns "" if the roots describe their images truly.
func findRuntimeLie(ctx context.Context, files *foundPack, b *store.Base) (string, error) {
	if err := base.CheckRuntime(files.store, b); errors.Is(err, base.ErrUntrue) {
		return err.Error(), nil
	} else if err != nil {
		return "", err
	}
	_, pack, _, err := files.roots[0].Open()
	if err != nil {
		return "", err
	}
	var layers []store.Entry
	if pack != nil {
		layers = pack.Layers
	}
	failure, err := packer.CheckVerityRoots(ctx, files.store, slices.Concat(layers, []store.Entry{b.Modules, b.Rootfs}))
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

func runtimePackages(b *store.Base) []string {
	return slices.DeleteFunc(slices.Clone(b.Packages), func(line string) bool {
		return !strings.HasPrefix(line, "ovmf") && !strings.HasPrefix(line, "linux-image-")
	})
}
