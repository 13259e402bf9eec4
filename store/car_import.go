package store

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ipfs/go-cid"
)

// storeCAR stores the content of a verified CAR. On an error it stores nothing.
func (s *Store) storeCAR(ctx context.Context, car *carIndex) (err error) {
	d := newDescription(car.root, s.cfg.MaxPack)
	for w, ok := d.nextWanted(); ok; w, ok = d.nextWanted() {
		data, err := car.readWanted(w)
		if errors.Is(err, ErrNotFound) {
			data, err = s.readWanted(w) // the CAR may omit the base
		}
		if w.seal && errors.Is(err, ErrNotFound) {
			return fmt.Errorf("%w: %s: %w", ErrCorrupt, w.cid, ErrUnsigned)
		}
		if err != nil {
			return fmt.Errorf("%w: block %s is not in the CAR: %w", ErrCorrupt, w.cid, err)
		}
		if err := d.Add(data); err != nil {
			return err
		}
	}
	packages, err := s.selectNewPackages(car.packages, d.root)
	if err != nil {
		return err
	}
	err = d.addPackages(packages, func(c cid.Cid) ([]byte, error) {
		data, err := car.readBlock(digestOf(c), nil)
		if err != nil {
			return nil, fmt.Errorf("%w: block %s of the packages is not in the CAR: %w", ErrCorrupt, c, err)
		}
		return data, nil
	})
	if err != nil {
		return err
	}
	j := &fetchJob{s: s}
	if err := j.countEntries(d); err != nil {
		return err
	}
	parts, closeAll, err := j.openParts(ctx, d, d.entries)
	if err != nil {
		return err
	}
	defer closeAll()
	defer func() {
		if err != nil {
			err = errors.Join(err, undoImport(parts))
		}
	}()
	for _, p := range parts {
		if err := car.fillPart(ctx, p); err != nil {
			return err
		}
	}
	for _, p := range parts {
		if err := p.Finish(); err != nil {
			return err
		}
	}
	if err := s.keepImportedPackages(packages); err != nil {
		return err
	}
	return s.putDescription(d, true)
}

func (x *carIndex) fillPart(ctx context.Context, p *part) error {
	buf := make([]byte, MaxChunk)
	for i := range p.tree.NumLeaves() {
		if p.Has(i) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		data, err := x.readBlock(p.tree.Digest(i), buf)
		if errors.Is(err, ErrNotFound) {
			return fmt.Errorf("%w: chunk %s is not in the CAR", ErrIncomplete, p.tree.LeafCID(i))
		}
		if err != nil {
			return err
		}
		if _, err := p.Put(i, data); err != nil {
			return err
		}
	}
	return nil
}

// undoImport deletes the images that a failed import created, including finished ones.
func undoImport(parts []*part) error {
	var errs []error
	for _, p := range parts {
		if p.record.Whole {
			errs = append(errs, p.Delete(), os.Remove(p.FinalPath))
			continue
		}
		errs = append(errs, p.Discard())
	}
	return errors.Join(errs...)
}
