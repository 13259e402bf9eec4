package disklog

import (
	"slices"
	"sort"
)

// A standby that catches up with a busy guest gets the same pages again and again, and no commit. It overwrites
// them in its journal, which so grows with the changed data, and not with the time.

// These limit the memory of pendingWrites to about 24 MiB, and the time of one insertion.
const (
	maxPendingWrites  = 1 << 20
	maxWritesOfExtent = 2 * extentSize / pageSize
)

// pendingWrites locates writes in the journal after its last commit. No later record changes their ranges. It may
// forget any of them. The zero value is empty.
type pendingWrites struct {
	extents map[extent]*pendingExtent
	count   int
}

type pendingExtent struct {
	writes []pendingWrite // by offset
	// raised says that a record raises the extent's bound to the commit, as each further write would.
	raised bool
}

// pendingWrite is a range of a disk, and the offset of its content in the journal.
type pendingWrite struct{ off, end, at int64 }

// after returns the index of the first write that ends after off.
func (e *pendingExtent) after(off int64) int {
	return sort.Search(len(e.writes), func(i int) bool { return e.writes[i].end > off })
}

func (f frame) isInOneExtent() bool { return f.offset()%extentSize+f.length() <= extentSize }

// note takes a frame that was appended to the journal, and the journal's new end.
func (p *pendingWrites) note(f frame, journalEnd int64) {
	if f.kind == kindBound {
		return
	}
	if f.kind == kindShape || !f.isInOneExtent() || p.count >= maxPendingWrites {
		*p = pendingWrites{}
		return
	}
	x := extentAt(f.disk, f.offset())
	e := p.extents[x]
	if e == nil {
		e = new(pendingExtent)
		if p.extents == nil {
			p.extents = map[extent]*pendingExtent{}
		}
		p.extents[x] = e
	}
	w := pendingWrite{f.offset(), f.offset() + f.length(), journalEnd - f.length()}
	first := e.after(w.off)
	last := first
	for last < len(e.writes) && e.writes[last].off < w.end {
		last++
	}
	if e.writes = slices.Delete(e.writes, first, last); f.kind == kindWrite && len(e.writes) < maxWritesOfExtent {
		e.writes = slices.Insert(e.writes, first, w)
	}
	e.raised = e.raised || !f.flag
	p.count++
}

// locate looks at the start of a write. Its first n bytes replace those at an offset of the journal, or need a
// new record if at is 0.
func (p *pendingWrites) locate(f frame) (n, at int64) {
	e := p.extents[extentAt(f.disk, f.offset())]
	if e == nil || !e.raised {
		return f.length(), 0
	}
	i := e.after(f.offset())
	if i == len(e.writes) {
		return f.length(), 0
	}
	w := e.writes[i]
	if w.off > f.offset() {
		return min(f.length(), w.off-f.offset()), 0
	}
	return min(f.length(), w.end-f.offset()), w.at + f.offset() - w.off
}

// journalFrame appends a frame to the journal, except for the parts that can replace pending content.
func (f *follower) journalFrame(fr frame, encoded []byte) error {
	// An ordinary commit is small, and overwriting would cost it a second pass.
	if fr.kind != kindWrite || f.pending < queueLimit/4 {
		return f.appendFrame(fr, encoded)
	}
	for rest := fr.payload; len(rest) > 0; fr.a += uint64(len(fr.payload)) {
		fr.payload = rest
		n, at := f.writes.locate(fr)
		fr.payload, rest = rest[:n], rest[n:]
		var err error
		if at != 0 {
			err = f.c.journal.overwrite(fr.payload, at)
		} else {
			f.part = fr.appendTo(f.part[:0])
			err = f.appendFrame(fr, f.part)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *follower) appendFrame(fr frame, encoded []byte) error {
	f.pending += int64(len(encoded))
	if err := f.countNeed(fr); err != nil {
		return err
	}
	if err := f.c.journal.add(encoded); err != nil {
		return err
	}
	f.writes.note(fr, f.c.journal.end)
	return nil
}
