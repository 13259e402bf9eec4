package verify

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// isTrustedBoot reports whether b has the firmware, kernel, initramfs and modules of a base that the user trusts: the
// one that Verifier.Base names, or else any that was built or imported from a file on this machine. checked has b.
func (v Verifier) isTrustedBoot(ctx context.Context, checked *store.Store, b *store.Base) (_ bool, err error) {
	if id, err := cid.Decode(v.Base); err == nil {
		if named, err := checked.Base(ctx, id); err == nil {
			return bootsAlike(named, b), nil
		}
	}
	var trusted []*store.Base
	if v.hasStore() {
		err = v.Store.Use(ctx, func(s *store.Store) (err error) {
			trusted, err = v.listTrustedBases(ctx, s)
			return err
		})
	}
	if err == nil && v.Base != "" && len(trusted) == 0 {
		err = usererr.Errorf(api.ExitNotFound, "--base: %.80q is neither the pack's base nor a base on this machine", v.Base).Hint("import it first: {form base import FILE.car}")
	}
	return slices.ContainsFunc(trusted, func(t *store.Base) bool { return bootsAlike(t, b) }), err
}

// hasStore keeps a visitor's check from creating a store.
func (v Verifier) hasStore() bool {
	if v.Store == nil {
		return false
	}
	_, err := os.Stat(v.Store.Dir)
	return !errors.Is(err, os.ErrNotExist)
}

func (v Verifier) listTrustedBases(ctx context.Context, s *store.Store) (trusted []*store.Base, err error) {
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

func bootsAlike(x, y *store.Base) bool {
	same := func(x, y store.Entry) bool { return bytes.Equal(x.SHA256, y.SHA256) && bytes.Equal(x.Verity, y.Verity) }
	return same(x.Firmware, y.Firmware) && same(x.Kernel, y.Kernel) && same(x.Initrd, y.Initrd) && same(x.Modules, y.Modules)
}
