package disklog

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// The files in Files.Dir.
const (
	metaName    = "meta"
	boundsName  = "bounds"
	journalName = "journal"
	lockName    = "lock"
)

// The meta file has two slots with the same content, which are overwritten in turn. So a full disk can
// still be sealed, and one torn or damaged slot loses nothing. A slot has a checksum, a length and JSON.
const (
	metaFormat = 1
	slotSize   = 48 << 10
	slotHeader = 8
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	order      = binary.BigEndian
)

// meta describes a copy as it is before the commits in its journal.
type meta struct {
	Format     int         `json:"format"`
	Generation uint64      `json:"generation"`
	Origin     uint64      `json:"origin"`
	ID         uint64      `json:"id"`
	SealedAt   rules.Epoch `json:"sealed_at"`
	// Salt marks the valid records of the journal. A new one empties the journal.
	Salt uint64 `json:"salt"`
	rules.Sealed
	shape
	WasHolder bool `json:"was_holder"`
	Clean     bool `json:"clean"`
	// Changed and Relabeled are changes at rest that have no position yet.
	Changed    [Disks]bool     `json:"changed"`
	Relabeled  bool            `json:"relabeled"`
	Identities [Disks]Identity `json:"identities"`
	Doubted    bool            `json:"doubted,omitempty"` // see Log.Doubt
	// Modified is set by a clean close, and reveals writes that went past the log.
	Modified [Disks]int64 `json:"modified"`
}

// commit moves a follower to the position of a commit, with the last shape that came before it.
func (m *meta) commit(mark frame, s shape) {
	m.Sealed = rules.Sealed{Whole: true, Position: mark.position(), Upper: mark.position()}
	m.shape, m.WasHolder, m.Clean = s, false, mark.flag
	m.Changed, m.Relabeled, m.Doubted = [Disks]bool{}, false, false
}

func encodeSlot(m meta) ([]byte, error) {
	body, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	if len(body) > slotSize-slotHeader {
		return nil, fmt.Errorf("the description of the copy has %d bytes, which is too long", len(body))
	}
	slot := append(order.AppendUint32(make([]byte, 4), uint32(len(body))), body...)
	order.PutUint32(slot, crc32.Checksum(slot[4:], castagnoli))
	return slot, nil
}

// loadMeta returns the newest valid slot and its number.
func loadMeta(fsys FS, dir string) (newest meta, number int, err error) {
	path := filepath.Join(dir, metaName)
	data, err := ReadFile(fsys, path)
	if errors.Is(err, fs.ErrNotExist) {
		return newest, 0, ErrNoCopy
	} else if err != nil {
		return newest, 0, err
	}
	for i := 0; i < 2 && len(data) >= (i+1)*slotSize; i++ {
		slot := data[i*slotSize:][:slotSize]
		end := slotHeader + int64(order.Uint32(slot[4:]))
		if end > slotSize || crc32.Checksum(slot[4:end], castagnoli) != order.Uint32(slot) {
			continue
		}
		var m meta
		if err := json.Unmarshal(slot[slotHeader:end], &m); err != nil || m.Format != metaFormat {
			return newest, 0, fmt.Errorf("a newer version of Formation wrote %s; upgrade this node", path)
		}
		if m.Generation > newest.Generation {
			newest, number = m, i
		}
	}
	if newest.Generation == 0 {
		return newest, 0, fmt.Errorf("%s: %w", path, ErrDamaged)
	}
	return newest, number, nil
}

func createMeta(fsys FS, dir string, m meta) error {
	m.Format, m.Generation = metaFormat, 1
	slot, err := encodeSlot(m)
	if err != nil {
		return err
	}
	data := make([]byte, 2*slotSize)
	copy(data, slot)
	copy(data[slotSize:], slot)
	return WriteFile(fsys, filepath.Join(dir, metaName), data)
}

// storeMeta overwrites both slots, beginning with the one that may be invalid. After an error either
// version may be on the disk, so the copy must be loaded again.
func (c *Copy) storeMeta(m meta) error {
	m.Generation = c.stored.Generation + 1
	slot, err := encodeSlot(m)
	if err != nil {
		return err
	}
	for _, i := range []int{1 - c.validSlot, c.validSlot} {
		if _, err := c.metaFile.WriteAt(slot, int64(i)*slotSize); err != nil {
			c.failed.Store(true)
			return err
		}
		if err := c.sync(c.metaFile); err != nil {
			return err
		}
	}
	c.stored = m
	return nil
}

// StoredLabel returns the label of the copy in dir, without taking its lock. After a follower's crash,
// the label is current only once the copy has been opened.
func StoredLabel(fsys FS, dir string) ([]byte, error) {
	m, err := peekMeta(fsys, dir)
	return m.Label, err
}

// StoredPosition is like StoredLabel for the copy's origin, and a position that it surely has.
func StoredPosition(fsys FS, dir string) (origin uint64, p rules.Position, err error) {
	m, err := peekMeta(fsys, dir)
	return m.Origin, m.Position, err
}

func peekMeta(fsys FS, dir string) (meta, error) {
	m, _, err := loadMeta(fsys, dir)
	if errors.Is(err, ErrDamaged) { // a writer may have passed through both slots during the read
		m, _, err = loadMeta(fsys, dir)
	}
	return m, err
}
