package custody

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
)

// Mark is a guest's note that one of its disks has reached a generation. The instance's key signs it, so anybody
// can keep it and pass it on. Later guests of the slot refuse an older disk.
type Mark struct {
	Instance string `cbor:"instance"`
	Slot     int    `cbor:"slot"`
	Disk     string `cbor:"disk"`    // volumesDisk, or the result of rootDiskOf
	Rewinds  uint64 `cbor:"rewinds"` // of the slot's grant when the guest accepted the disk
	// ID tells disks apart that were formatted separately.
	ID         stmt.ID `cbor:"id"`
	Generation uint64  `cbor:"generation"`
}

const (
	volumesDisk = "volumes"
	markDomain  = "formation/mark/1\x00"
	maxMark     = 512 // bytes
)

// rootDiskOf names a release's root disk. The owner asks for an empty one by changing these values.
func rootDiskOf(s *appspec.Spec) string {
	return "root/" + s.Disk + "/" + strconv.FormatUint(s.Recreate, 10)
}

func (m Mark) sign(key instancekey.Key) ([]byte, error) {
	body, err := stmt.Marshal(m)
	if err != nil {
		return nil, err
	}
	return append(ed25519.Sign(key.Identity(), append([]byte(markDomain), body...)), body...), nil
}

// ReadMark verifies a mark against the grant of its instance.
func ReadMark(v *crdt.View, raw []byte) (m Mark, err error) {
	if len(raw) <= ed25519.SignatureSize || len(raw) > maxMark {
		return m, fmt.Errorf("a mark of %d bytes", len(raw))
	}
	signature, body := raw[:ed25519.SignatureSize], raw[ed25519.SignatureSize:]
	if err := stmt.Unmarshal(body, &m); err != nil {
		return Mark{}, fmt.Errorf("mark: %w", err)
	}
	spec, err := confidentialSpec(v, m.Instance)
	if err != nil {
		return Mark{}, fmt.Errorf("mark: %w", err)
	}
	if !ed25519.Verify(spec.Grant.Key[:], append([]byte(markDomain), body...), signature) {
		return Mark{}, errors.New("a mark has the wrong signature")
	}
	return m, nil
}

// binds reports whether the mark still limits the disks of a guest.
func (m Mark) binds(v *crdt.View) bool {
	spec, err := confidentialSpec(v, m.Instance)
	if err != nil || m.Slot >= spec.Replicas || m.Rewinds < spec.Grant.Slot(m.Slot).Rewinds {
		return false
	}
	return m.Disk == volumesDisk || slices.ContainsFunc(grantedReleases(spec), func(s appspec.Spec) bool { return rootDiskOf(&s) == m.Disk })
}

// Marks has the newest mark of each disk. The zero value is empty. It is not safe for concurrent use.
type Marks struct{ newest map[markKey]signedMark }

type markKey struct {
	instance string
	slot     int
	disk     string
}

type signedMark struct {
	Mark
	raw []byte
}

func (a signedMark) compare(b signedMark) int {
	return cmp.Or(cmp.Compare(a.Rewinds, b.Rewinds), cmp.Compare(a.Generation, b.Generation), bytes.Compare(a.raw, b.raw))
}

// Add verifies a mark, and keeps it if it binds and is the newest of its disk. It does not copy raw.
func (s *Marks) Add(v *crdt.View, raw []byte) (changed bool, err error) {
	m, err := ReadMark(v, raw)
	if err != nil || !m.binds(v) {
		return false, err
	}
	key, next := markKey{m.Instance, m.Slot, m.Disk}, signedMark{m, raw}
	if old, has := s.newest[key]; has && old.compare(next) >= 0 {
		return false, nil
	}
	if s.newest == nil {
		s.newest = map[markKey]signedMark{}
	}
	s.newest[key] = next
	return true, nil
}

// Prune drops the marks that no longer bind. v must be complete: it also drops those of unknown instances.
func (s *Marks) Prune(v *crdt.View) (changed bool) {
	before := len(s.newest)
	maps.DeleteFunc(s.newest, func(_ markKey, m signedMark) bool { return !m.binds(v) })
	return len(s.newest) < before
}

// Of returns the signed marks of an instance, or of all if instance is "", in a fixed order.
func (s *Marks) Of(instance string) (raws [][]byte) {
	for _, key := range slices.SortedFunc(maps.Keys(s.newest), func(a, b markKey) int {
		return cmp.Or(strings.Compare(a.instance, b.instance), cmp.Compare(a.slot, b.slot), strings.Compare(a.disk, b.disk))
	}) {
		if instance == "" || key.instance == instance {
			raws = append(raws, s.newest[key].raw)
		}
	}
	return raws
}
