package custody

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
)

// DiskRole is one of a replica's two writable disks.
type DiskRole string

// The roles.
const (
	RootDisk    DiskRole = "disk"
	VolumesDisk DiskRole = "volumes"
)

// DiskHeader is the secret at the start of a writable disk. It names no cipher, so a host cannot choose one.
type DiskHeader struct {
	Key [64]byte // for AES-XTS
	ID  stmt.ID
}

const diskMagic = "formation disk 1"

// SealedHeaderSize is the size of a DiskHeader on the disk.
const SealedHeaderSize = len(diskMagic) + chacha20poly1305.NonceSizeX + 64 + 32 + useSize + chacha20poly1305.Overhead

// HeaderArea is the size of the start of a disk, which is not encrypted. Each of its halves begins with a sealed header.
const HeaderArea = 64 << 10

// OpensHeaderArea reports whether one of keys opens a header in the HeaderArea of a disk.
func OpensHeaderArea(area []byte, role DiskRole, keys [][32]byte) bool {
	for half := range slices.Chunk(area, HeaderArea/2) {
		if len(half) < SealedHeaderSize || string(half[:len(diskMagic)]) != diskMagic {
			continue
		}
		for _, key := range keys {
			if _, opens := unwrap(key, half[len(diskMagic):SealedHeaderSize], string(role)); opens {
				return true
			}
		}
	}
	return false
}

// NewDiskHeader returns the header of a new disk.
func NewDiskHeader() (h DiskHeader) {
	rand.Read(h.Key[:]) // never fails (crypto/rand)
	rand.Read(h.ID[:])
	return h
}

// diskUse is sealed with a header. It keeps a root disk that the owner has discarded from coming back under the
// name of its successor. It is zero for volumes, which have no name.
type diskUse struct {
	name    [32]byte // the hash of the disk's name
	rewinds uint64   // of the slot's grant
}

const useSize = 32 + 8

func (u *Unlocked) useOf(role DiskRole) diskUse {
	if role != RootDisk {
		return diskUse{}
	}
	return diskUse{sha256.Sum256([]byte(appspec.Incarnation(&u.Spec, u.Spec.Pack))), u.Spec.Grant.Slot(u.Launch.Slot).Rewinds}
}

// SealHeader encrypts a header for one disk of the replica's slot.
func (u *Unlocked) SealHeader(h DiskHeader, role DiskRole) []byte {
	use := u.useOf(role)
	plain := binary.BigEndian.AppendUint64(slices.Concat(h.Key[:], h.ID[:], use.name[:]), use.rewinds)
	return append([]byte(diskMagic), wrap(u.Key.Disks(u.Launch.Slot), plain, string(role))...)
}

// SealHeader is Unlocked.SealHeader with the newest grant. If the guest has waited for the owner to allow a disk, that
// permission is then used up.
func (g *Guest) SealHeader(h DiskHeader, role DiskRole) ([]byte, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.unlocked == nil {
		return nil, errNotUnlocked
	}
	u := *g.unlocked
	spec, err := confidentialSpec(g.known.state.View(), u.Launch.Instance)
	if err != nil {
		return nil, err
	}
	u.Spec.Grant = spec.Grant
	return u.SealHeader(h, role), nil
}

// ErrForeignDisk means that a disk is not the replica's, or that its header is damaged.
var ErrForeignDisk = errors.New("the disk does not belong to this replica, or its header is damaged")

// OpenHeader decrypts a header. inherited is true if it comes from the instance or slot that the grant names as
// the former one, or from a root disk of another name. The guest must then seal it again, after AcceptDisk.
//
// A root disk of another name gives ErrOlderDisk, unless the owner has allowed an older disk since it was sealed.
func (g *Guest) OpenHeader(sealed []byte, role DiskRole) (h DiskHeader, inherited bool, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.unlocked
	if u == nil {
		return h, false, errNotUnlocked
	}
	if len(sealed) != SealedHeaderSize || string(sealed[:len(diskMagic)]) != diskMagic {
		return h, false, ErrForeignDisk
	}
	sealed, slot := sealed[len(diskMagic):], u.Launch.Slot
	plain, opened := unwrap(u.Key.Disks(slot), sealed, string(role))
	spec, err := confidentialSpec(g.known.state.View(), u.Launch.Instance)
	if err != nil {
		return h, false, err
	}
	if !opened {
		for _, former := range InheritedKeys(spec.Grant, u.Key, slot) {
			if plain, inherited = unwrap(former, sealed, string(role)); inherited {
				break
			}
		}
	}
	if !opened && !inherited {
		return h, false, ErrForeignDisk
	}
	use := diskUse{[32]byte(plain[64+32:]), binary.BigEndian.Uint64(plain[64+32+32:])}
	if opened && use.name != u.useOf(role).name {
		if inherited = use.rewinds < spec.Grant.Slot(slot).Rewinds; !inherited {
			return h, false, fmt.Errorf("%w: the owner has replaced it with a new one", ErrOlderDisk)
		}
	}
	return DiskHeader{Key: [64]byte(plain), ID: stmt.ID(plain[64:])}, inherited, nil
}

// Rewind returns a grant that lets the next guest of a slot accept an older or empty disk.
func Rewind(g *appspec.Grant, slot int) *appspec.Grant {
	s := g.Slot(slot)
	s.Rewinds, s.Filled = s.Rewinds+1, false
	return g.WithSlot(s)
}

// maxInherited limits the keys in a slot's grant, which has little room.
const maxInherited = 8

// Inherit is Rewind for a slot that gets the disks of another instance or slot. key belongs to g's instance.
//
// A disk keeps its header until a guest has opened it, and a checkpoint keeps it for ever. So the slot also gets
// earlier, the InheritedKeys of the former slot, and keeps the latest of its own.
func Inherit(g *appspec.Grant, key instancekey.Key, slot int, former instancekey.Key, formerSlot int, earlier ...[32]byte) *appspec.Grant {
	var keys [][32]byte
	var joined []byte
	for _, k := range slices.Concat([][32]byte{former.Disks(formerSlot)}, earlier, InheritedKeys(g, key, slot)) {
		if k != key.Disks(slot) && !slices.Contains(keys, k) && len(keys) < maxInherited {
			keys, joined = append(keys, k), append(joined, k[:]...)
		}
	}
	g = Rewind(g, slot)
	s := g.Slot(slot)
	if len(keys) > 0 {
		s.FormerKey = wrap(key.FormerDisks(slot), joined, "")
	}
	return g.WithSlot(s)
}

// InheritedKeys returns the keys of the disks that a slot has inherited, latest first. key belongs to g's instance.
func InheritedKeys(g *appspec.Grant, key instancekey.Key, slot int) (keys [][32]byte) {
	joined, _ := unwrap(key.FormerDisks(slot), g.Slot(slot).FormerKey, "")
	for ; len(joined) >= 32; joined = joined[32:] {
		keys = append(keys, [32]byte(joined))
	}
	return keys
}

func wrap(key [32]byte, secret []byte, about string) []byte {
	cipher, _ := chacha20poly1305.NewX(key[:]) // fails only for another length
	nonce := make([]byte, cipher.NonceSize())
	rand.Read(nonce)
	return cipher.Seal(nonce, nonce, secret, []byte(about))
}

func unwrap(key [32]byte, sealed []byte, about string) (secret []byte, ok bool) {
	cipher, _ := chacha20poly1305.NewX(key[:])
	if len(sealed) < cipher.NonceSize() {
		return nil, false
	}
	secret, err := cipher.Open(nil, sealed[:cipher.NonceSize()], sealed[cipher.NonceSize():], []byte(about))
	return secret, err == nil
}

// FoundDisk describes the disk that the host has attached.
type FoundDisk struct {
	Blank      bool    // it has no header; the other fields are then zero
	ID         stmt.ID // of its header
	Generation uint64  // of its file system
	Inherited  bool    // see OpenHeader
}

// ErrOlderDisk means that a disk lacks data that an earlier guest has written. The guest should wait: the owner
// can allow the disk, and AcceptDisk then succeeds.
var ErrOlderDisk = errors.New("the disk is older than the last one that this replica used")

// AcceptDisk returns nil if the replica may use a disk, or format it if it is blank.
func (g *Guest) AcceptDisk(role DiskRole, found FoundDisk) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.unlocked
	if u == nil {
		return errNotUnlocked
	}
	spec, err := confidentialSpec(g.known.state.View(), u.Launch.Instance)
	if err != nil {
		return err
	}
	if u.Launch.Slot >= spec.Replicas { // its marks no longer bind
		return fmt.Errorf("the instance has no replica %d", u.Launch.Slot)
	}
	own := Mark{Instance: spec.ID, Slot: u.Launch.Slot, Disk: volumesDisk, Rewinds: spec.Grant.Slot(u.Launch.Slot).Rewinds}
	if role == RootDisk {
		// Elsewhere, nodes rightly start a replica with an empty root disk.
		if !spec.HasCopies() || u.IsLocked() {
			return nil
		}
		own.Disk = rootDiskOf(&u.Spec)
	}
	if role == VolumesDisk && found.Blank && spec.Grant.Slot(own.Slot).Filled {
		return fmt.Errorf("%w: it is empty", ErrOlderDisk)
	}
	if m, has := g.known.marks.newest[markKey{own.Instance, own.Slot, own.Disk}]; has {
		switch {
		case found.Blank:
			return fmt.Errorf("%w: it is empty", ErrOlderDisk)
		case found.ID != m.ID || found.Inherited:
			return fmt.Errorf("%w: it is another disk", ErrOlderDisk)
		case found.Generation < m.Generation:
			return fmt.Errorf("%w: it has generation %d instead of %d", ErrOlderDisk, found.Generation, m.Generation)
		}
	}
	g.disks[role] = own
	return nil
}

// MarkDisk signs that an accepted disk has reached a generation. That generation must have been flushed, so
// that the standbys have it too.
func (g *Guest) MarkDisk(role DiskRole, id stmt.ID, generation uint64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, needed := g.disks[role]
	if !needed {
		return nil
	}
	view := g.known.state.View()
	if spec, _ := view.Instance(m.Instance); spec.Replicate == appspec.ReplicateAsync {
		generation = 0 // a standby may lag, and must still be able to take over
	}
	m.ID, m.Generation = id, generation
	raw, err := m.sign(g.unlocked.Key)
	if err != nil {
		return err
	}
	_, err1 := g.signed.Add(view, raw)
	_, err2 := g.known.marks.Add(view, raw)
	return errors.Join(err1, err2)
}
