package disklog

import (
	"maps"
	"slices"
)

// patch is a frame of the journal that changes a range of a disk.
type patch struct {
	off, n int64
	end    int64 // of the record in the journal; a write's content lies just before it
	zero   bool
}

// overlay reads the disks as of the last commit, even if they lack the room to apply the journal. A
// full standby may be the only one that has a confirmed write.
type overlay struct {
	c       *Copy
	patches map[extent][]patch
	cuts    [Disks][]patch // a new size zeroes everything beyond it
}

// newOverlay indexes the journal, and raises the bounds as applying it would.
func (c *Copy) newOverlay() (*overlay, error) {
	o, raised := &overlay{c: c, patches: map[extent][]patch{}}, raisedBounds{}
	return o, c.journal.walk(0, c.journal.committed, func(f frame, end int64) error {
		raised.note(f, c.bounds)
		switch f.kind {
		case kindShape:
			var s shape
			if err := f.unmarshal(kindShape, &s); err != nil {
				return err
			}
			for disk, size := range s.Sizes {
				o.cuts[disk] = append(o.cuts[disk], patch{size, maxDiskSize, end, true})
			}
		case kindWrite, kindZero:
			for x := extentAt(f.disk, f.offset()); x.offset() < f.offset()+f.length(); x += Disks {
				o.patches[x] = append(o.patches[x], patch{f.offset(), f.length(), end, f.kind == kindZero})
			}
		}
		return nil
	})
}

func (o *overlay) extents() []extent { return slices.Collect(maps.Keys(o.patches)) }

// loadBlock is like the function of that name.
func (o *overlay) loadBlock(disk int, buf []byte, off, size int64) ([]byte, error) {
	block, err := loadBlock(o.c.disks[disk], buf, off, size)
	patches := slices.DeleteFunc(slices.Concat(o.patches[extentAt(disk, off)], o.cuts[disk]), func(p patch) bool {
		return p.off >= off+blockSize || p.off+p.n <= off
	})
	if err != nil || len(patches) == 0 {
		return block, err
	}
	if block == nil {
		block = buf[:blockSize]
		clear(block)
	}
	slices.SortFunc(patches, func(a, b patch) int { return int(a.end - b.end) })
	for _, p := range patches {
		from, to := max(p.off, off), min(p.off+p.n, off+blockSize)
		part := block[from-off : to-off]
		if p.zero {
			clear(part)
		} else if _, err := o.c.journal.file.ReadAt(part, p.end-p.n+from-p.off); err != nil {
			return nil, err
		}
	}
	if isZero(block) {
		return nil, nil
	}
	return block, nil
}
