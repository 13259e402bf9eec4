package series

import (
	"bytes"
	"context"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fxamacker/cbor/v2"
	"golang.org/x/crypto/chacha20poly1305"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// BlockSize is the unit of change, in bytes. It equals that of checkpoints.
	BlockSize = 64 << 10
	// pageBlocks is the number of consecutive blocks that one page describes.
	pageBlocks = 2048
	// bundleSize is the size from which a bundle or a piece of a pack is full.
	bundleSize = 8 << 20
	maxObject  = bundleSize + 1<<20
	// MaxIndex is the size of the largest index, and so of the largest object.
	MaxIndex = 64 << 20
	maxDisk  = 64 << 40

	indexMagic = "fogback1"
)

// The disks of a backup.
const (
	SystemDisk = iota
	VolumesDisk
	diskCount
)

// ErrNewer means that a later version of Formation has written the backup.
var ErrNewer = errors.New("the backup has a newer format: use a newer version of Formation")

// index says what a backup consists of.
type index struct {
	Seq        uint64            `cbor:"seq"` // one more than that of the newest backup before it
	Made       int64             `cbor:"made"`
	Name       string            `cbor:"name"`
	Checkpoint string            `cbor:"checkpoint"`
	Birth      string            `cbor:"birth,omitempty"`
	Approved   bool              `cbor:"approved,omitempty"` // see Backup.Approved
	Manifest   []byte            `cbor:"manifest"`           // encrypted to the owner
	Objects    map[string]object `cbor:"objects"`            // all that the backup needs
	Packs      []packEntry       `cbor:"packs"`
	Disks      [diskCount]disk   `cbor:"disks"`

	node stmt.Key
}

type object struct {
	_    struct{} `cbor:",toarray"`
	Size int64
	Sum  [sha256.Size]byte // as stored
}

type packEntry struct {
	CID    string   `cbor:"cid"`
	Pieces []string `cbor:"pieces"`
}

type disk struct {
	Size  int64  `cbor:"size"`  // 0: the backup lacks this disk
	Pages []page `cbor:"pages"` // in order; a missing one has only zeros
}

// page refers to an object with the entries of some blocks.
type page struct {
	_       struct{} `cbor:",toarray"`
	Number  int64
	Object  string
	Blocks  int
	Bundles []bundleUse
}

// bundleUse says how many bytes of a bundle a page needs.
type bundleUse struct {
	_      struct{} `cbor:",toarray"`
	Object string
	Bytes  int64
}

// entry locates a block that is not all zeros.
type entry struct {
	block          int // within its page
	bundle         string
	offset, length uint32
	sum            [sha256.Size]byte // of the block's content
}

const entrySize = 2 + 2 + 4 + 4 + sha256.Size

func blockCount(size int64) int64 { return (size + BlockSize - 1) / BlockSize }

func (x *index) describe(id string) Backup {
	b := Backup{
		ID: id, Made: time.Unix(x.Made, 0).UTC(), Name: x.Name, Node: x.node, Birth: x.Birth, Approved: x.Approved, seq: x.Seq, sealedManifest: string(x.Manifest),
	}
	for name, o := range x.Objects { // any order: sums
		b.Bytes += o.Size
		if strings.HasPrefix(name, id) {
			b.Stored += o.Size
		}
	}
	return b
}

// checkListed returns an error unless sizes has each object of the backup.
func (x *index) checkListed(sizes map[string]int64) error {
	for _, name := range slices.Sorted(maps.Keys(x.Objects)) {
		if sizes[name] != x.Objects[name].Size {
			return damaged("%s/%s is missing or has another size", dataFolder, name)
		}
	}
	return nil
}

func (k Key) cipher() cipher.AEAD {
	c, err := chacha20poly1305.NewX(k[:])
	if err != nil {
		panic(err) // only for a key of another length
	}
	return c
}

// encrypt binds plain to a context, such as the object's name.
func (k Key) encrypt(plain []byte, context string) []byte {
	nonce := make([]byte, chacha20poly1305.NonceSizeX)
	rand.Read(nonce) // never fails (crypto/rand)
	return k.cipher().Seal(nonce, nonce, plain, []byte(context))
}

func (k Key) decrypt(box []byte, context string) ([]byte, bool) {
	const n = chacha20poly1305.NonceSizeX
	if len(box) < n {
		return nil, false
	}
	plain, err := k.cipher().Open(nil, box[:n], box[n:], []byte(context))
	return plain, err == nil
}

func signedText(name string, box []byte) []byte {
	sum := sha256.Sum256(box)
	return append([]byte("formation/backup-index/1\x00"+name+"\x00"), sum[:]...)
}

// encodeIndex returns the object of an index: indexMagic, the node's key, its signature, and the
// encrypted index.
func (s Series) encodeIndex(id string, plain []byte, node ed25519.PrivateKey) []byte {
	name, key := s.path(indexFolder, id), stmt.KeyOf(node)
	box := s.Key.encrypt(plain, name+string(key[:]))
	return slices.Concat([]byte(indexMagic), key[:], ed25519.Sign(node, signedText(name, box)), box)
}

// loadIndex fails with fs.ErrNotExist, ErrDamaged, ErrNewer or an error of the place.
func (s Series) loadIndex(ctx context.Context, id string) (*index, error) {
	raw, err := s.Place.Get(ctx, s.path(indexFolder, id), MaxIndex)
	if errors.Is(err, place.ErrTooLarge) {
		return nil, damaged("its index is too large")
	} else if err != nil {
		return nil, fmt.Errorf("read the index of backup %s: %w", id, err)
	}
	return s.openIndex(id, raw)
}

func (s Series) openIndex(id string, raw []byte) (*index, error) {
	const version = len(indexMagic) - 1
	rest, ok := bytes.CutPrefix(raw, []byte(indexMagic))
	if !ok && len(raw) > version && string(raw[:version]) == indexMagic[:version] && raw[version] > indexMagic[version] {
		return nil, ErrNewer
	}
	if !ok || len(rest) < ed25519.PublicKeySize+ed25519.SignatureSize {
		return nil, damaged("its index is cut off, or is no index")
	}
	name, node := s.path(indexFolder, id), stmt.Key(rest[:ed25519.PublicKeySize])
	signature, box := rest[len(node):][:ed25519.SignatureSize], rest[len(node)+ed25519.SignatureSize:]
	if !ed25519.Verify(node[:], signedText(name, box), signature) {
		return nil, damaged("the signature of its index is wrong")
	}
	plain, ok := s.Key.decrypt(box, name+string(node[:]))
	if !ok {
		return nil, damaged("its index is signed by %s, which the owner has not asked for backups", node)
	}
	x, err := decodeIndex(plain)
	if err != nil {
		return nil, damaged("its index: %v", err)
	}
	x.node = node
	return x, nil
}

var indexDecoder, _ = cbor.DecOptions{MaxArrayElements: place.MaxEntries, MaxMapPairs: place.MaxEntries}.DecMode() // the options are valid

// decodeIndex checks everything that a reader or a later writer relies on.
func decodeIndex(plain []byte) (*index, error) {
	x := &index{}
	if err := indexDecoder.Unmarshal(plain, x); err != nil {
		return nil, err
	}
	if !stmt.IsLabel(x.Name) || x.Seq >= 1<<62 || x.Made < 0 || x.Made >= 1<<37 || len(x.Packs) > 2 {
		return nil, errors.New("its name, number, time or packs are invalid")
	}
	for name, o := range x.Objects { // any order: one is enough
		if !dataName.MatchString(name) || o.Size <= 0 || o.Size > maxObject {
			return nil, fmt.Errorf("object %.60q has an invalid name or size", name)
		}
	}
	for _, d := range x.Disks {
		if d.Size < 0 || d.Size > maxDisk {
			return nil, fmt.Errorf("a disk has %d bytes", d.Size)
		}
		next, pages := int64(0), (blockCount(d.Size)+pageBlocks-1)/pageBlocks
		for _, p := range d.Pages {
			if p.Number < next || p.Number >= pages || p.Blocks <= 0 || p.Blocks > pageBlocks || len(p.Bundles) > p.Blocks {
				return nil, fmt.Errorf("page %d is out of order or out of range", p.Number)
			}
			next = p.Number + 1
		}
	}
	for _, name := range x.usedObjects() {
		if _, ok := x.Objects[name]; !ok {
			return nil, fmt.Errorf("object %.60q is used but not listed", name)
		}
	}
	return x, nil
}

// usedObjects lists the objects that the packs and disks refer to, perhaps repeatedly.
func (x *index) usedObjects() (names []string) {
	for _, p := range x.Packs {
		names = append(names, p.Pieces...)
	}
	for _, d := range x.Disks {
		for _, p := range d.Pages {
			names = append(names, p.objects()...)
		}
	}
	return names
}

func (p page) objects() []string {
	names := []string{p.Object}
	for _, b := range p.Bundles {
		names = append(names, b.Object)
	}
	return names
}

// encodePage returns the content of a page's object, and the bundles that it refers to by position.
func encodePage(entries []entry) (plain []byte, bundles []bundleUse) {
	for _, e := range entries {
		at := slices.IndexFunc(bundles, func(b bundleUse) bool { return b.Object == e.bundle })
		if at < 0 {
			at, bundles = len(bundles), append(bundles, bundleUse{Object: e.bundle})
		}
		bundles[at].Bytes += int64(e.length)
		plain = binary.BigEndian.AppendUint16(plain, uint16(e.block))
		plain = binary.BigEndian.AppendUint16(plain, uint16(at))
		plain = binary.BigEndian.AppendUint32(plain, e.offset)
		plain = binary.BigEndian.AppendUint32(plain, e.length)
		plain = append(plain, e.sum[:]...)
	}
	return plain, bundles
}

// decodePage returns the entries of page p of a disk with size bytes.
func decodePage(plain []byte, p page, size int64) (entries []entry, err error) {
	if len(plain) != p.Blocks*entrySize {
		return nil, damaged("page %s has %d bytes for %d blocks", p.Object, len(plain), p.Blocks)
	}
	next := 0
	for raw := range slices.Chunk(plain, entrySize) {
		e := entry{
			block: int(binary.BigEndian.Uint16(raw)), offset: binary.BigEndian.Uint32(raw[4:]),
			length: binary.BigEndian.Uint32(raw[8:]), sum: [sha256.Size]byte(raw[12:]),
		}
		at := int(binary.BigEndian.Uint16(raw[2:]))
		if e.block < next || e.block >= pageBlocks || p.Number*pageBlocks+int64(e.block) >= blockCount(size) || at >= len(p.Bundles) || e.length > 2*BlockSize {
			return nil, damaged("page %s has a block that is out of order or out of range", p.Object)
		}
		e.bundle, next = p.Bundles[at].Object, e.block+1
		entries = append(entries, e)
	}
	return entries, nil
}
