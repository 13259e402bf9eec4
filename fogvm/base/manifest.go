package base

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store"
)

// manifestFile describes a folder of artefacts. It is written last, to mark it as complete.
const manifestFile = "base.json"

// Save writes the manifest that BuildFrom reads. The artefacts must be in dir.
func (a *Artefacts) Save(dir string) error {
	b, err := json.Marshal(a)
	if err != nil {
		return fmt.Errorf("base: %w", err)
	}
	file := filepath.Join(dir, manifestFile)
	if err := os.WriteFile(file+".new", b, 0o600); err != nil {
		return fmt.Errorf("base: %w", err)
	}
	return os.Rename(file+".new", file)
}

// BuildFrom moves the artefacts that Assemble and Save wrote in dir into o.Store. It returns the
// same results as Build.
func BuildFrom(ctx context.Context, o Options, dir string) (cid.Cid, *store.Base, error) {
	if o.Store == nil || len(o.Key) != ed25519.PrivateKeySize {
		return cid.Undef, nil, errors.New("base: a store and a signing key are needed")
	}
	o.WorkDir = cmp.Or(o.WorkDir, dir)
	if err := o.fillDefaults(); err != nil {
		return cid.Undef, nil, err
	}
	b, err := os.ReadFile(filepath.Join(dir, manifestFile))
	if err != nil {
		return cid.Undef, nil, fmt.Errorf("base: %s does not contain a complete base: %w", dir, err)
	}
	var a Artefacts
	if err := json.Unmarshal(b, &a); err != nil {
		return cid.Undef, nil, fmt.Errorf("base: %s: %w", dir, err)
	}
	return storeArtefacts(ctx, o, &a)
}
