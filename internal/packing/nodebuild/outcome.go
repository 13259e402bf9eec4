package nodebuild

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/formthefog/formation/internal/packing/lockfile"
	"github.com/formthefog/formation/store"
)

// check bounds an outcome, and makes its texts fit for a terminal.
func (o *outcome) check() error {
	b := &o.Built
	if len(b.Layers) > store.MaxLayers {
		return fmt.Errorf("%w: %d layers", errProtocol, len(b.Layers))
	}
	for _, e := range b.Layers {
		if len(e.SHA256) != sha256.Size || len(e.Files) != sha256.Size && len(e.Files) != 0 {
			return fmt.Errorf("%w: a layer without a SHA-256", errProtocol)
		}
	}
	var installs []lockfile.Install
	if b.Lock != nil {
		// The lock becomes a file in the user's folder, so it must be one that form can read.
		lock, err := lockfile.Parse("its lock", b.Lock.Format())
		if err != nil && len(b.Lock.Installs) > 0 {
			return fmt.Errorf("%w: %w", errProtocol, err)
		} else if err == nil {
			b.Lock, installs = lock, lock.Installs
		}
	}
	for _, p := range o.Packages {
		if !slices.ContainsFunc(installs, func(in lockfile.Install) bool { return bytes.Equal(in.Digest(), p.Install) }) || len(p.Image.SHA256) != sha256.Size {
			return fmt.Errorf("%w: packages that no INSTALL has taken", errProtocol)
		}
	}
	for _, texts := range [][]string{b.Warnings, b.LayerSteps} {
		for i := range texts {
			texts[i] = printable(texts[i])
		}
	}
	return nil
}
