package disklog

import (
	"cmp"
	"hash/crc32"
	"maps"
	"slices"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// extent numbers the pieces of extentSize bytes of all disks, taking the disks in turn.
type extent uint32

func extentAt(disk int, off int64) extent { return extent(off/extentSize*Disks + int64(disk)) }
func (x extent) disk() int                { return int(x % Disks) }
func (x extent) offset() int64            { return int64(x/Disks) * extentSize }

// sortExtents removes repetitions, and orders by disk and offset.
func sortExtents(list []extent) []extent {
	slices.SortFunc(list, func(a, b extent) int { return cmp.Or(cmp.Compare(a.disk(), b.disk()), cmp.Compare(a, b)) })
	return slices.Compact(list)
}

// The bounds file is sparse. Its first page has the holder's last synced position, with a checksum.
// One position for each extent follows; none of them crosses a sector.
const (
	boundsStart = pageSize
	boundSize   = 16
)

// bounds knows a position for each extent that was ever written: no write to it has a later one.
type bounds struct {
	file    File
	of      map[extent]rules.Position
	unsaved map[extent]bool
}

func appendPosition(b []byte, p rules.Position) []byte {
	return order.AppendUint64(order.AppendUint64(b, uint64(p.Epoch)), p.Seq)
}

func positionIn(b []byte) rules.Position {
	return rules.Position{Epoch: rules.Epoch(order.Uint64(b)), Seq: order.Uint64(b[8:])}
}

func loadBounds(file File) (*bounds, error) {
	b := &bounds{file: file, of: map[extent]rules.Position{}, unsaved: map[extent]bool{}}
	page := make([]byte, pageSize)
	for off := int64(boundsStart); ; off += pageSize {
		next, err := file.SeekData(off)
		if err != nil || next == NoData {
			return b, err
		}
		off = next - next%pageSize
		if err := fillFrom(file, page, off); err != nil {
			return nil, err
		}
		for i := int64(0); i < pageSize; i += boundSize {
			if p := positionIn(page[i:]); p.Epoch != 0 {
				b.of[extent((off+i-boundsStart)/boundSize)] = p
			}
		}
	}
}

// raise changes a bound in memory.
func (b *bounds) raise(x extent, p rules.Position) {
	if b.of[x].Before(p) {
		b.of[x], b.unsaved[x] = p, true
	}
}

func (b *bounds) write(x extent, p rules.Position) error {
	_, err := b.file.WriteAt(appendPosition(nil, p), boundsStart+int64(x)*boundSize)
	return err
}

// save writes the raised bounds. The caller syncs the file.
func (b *bounds) save() error {
	for _, x := range slices.Sorted(maps.Keys(b.unsaved)) {
		if err := b.write(x, b.of[x]); err != nil {
			return err
		}
		delete(b.unsaved, x)
	}
	return nil
}

// after returns the extents that may have been written after p, in any order.
func (b *bounds) after(p rules.Position) []extent {
	var list []extent
	for x, bound := range b.of {
		if p.Before(bound) {
			list = append(list, x)
		}
	}
	return list
}

// noteSynced notes that the holder's disks contain p. It needs no sync: an older note is true too.
func (b *bounds) noteSynced(p rules.Position) error {
	note := appendPosition(nil, p)
	_, err := b.file.WriteAt(order.AppendUint32(note, crc32.Checksum(note, castagnoli)), 0)
	return err
}

// narrow returns what a holder that has crashed knows about its position.
func (b *bounds) narrow(s rules.Sealed) (rules.Sealed, error) {
	note := make([]byte, boundSize+4)
	if err := fillFrom(b.file, note, 0); err != nil {
		return s, err
	}
	if p := positionIn(note); p.Epoch == s.Position.Epoch && crc32.Checksum(note[:boundSize], castagnoli) == order.Uint32(note[boundSize:]) {
		s.Position = later(s.Position, p)
	}
	s.Upper = later(s.Upper, s.Position)
	for _, bound := range b.of { // any order: a maximum
		s.Upper = later(s.Upper, bound)
	}
	return s, nil
}
