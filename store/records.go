package store

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/rootnode"
)

// Buckets of the database. Numbers in keys and values are big endian.
var (
	bNodes  = []byte("nodes")  // digest → block: interior nodes, roots, signatures
	bRoots  = []byte("roots")  // root CID → rootRecord
	bImages = []byte("images") // image number uint32 → imageRecord
	bByRoot = []byte("byroot") // entry root CID → image number
	bLeaves = []byte("leaves") // digest, image number → offset uint64, length uint32
	bPins   = []byte("pins")   // CID → nothing
	bNames  = []byte("names")  // name → nameRecord

	bPackages = []byte("packages") // digest of an INSTALL → WireEntry

	allBuckets = [][]byte{bNodes, bRoots, bImages, bByRoot, bLeaves, bPins, bNames, bPackages}
)

// rootRecord is the metadata of a root node.
type rootRecord struct {
	Kind  string `cbor:"kind"`
	Sig   []byte `cbor:"sig"`   // CID of the signature block
	Whole bool   `cbor:"whole"` // was complete once; Complete checks the images
	Added int64  `cbor:"added"` // unix seconds
}

// imageRecord describes one complete or partial image file.
type imageRecord struct {
	Root    []byte `cbor:"root"` // entry root CID
	Size    int64  `cbor:"size"`
	SHA256  []byte `cbor:"sha256"`
	Kind    string `cbor:"kind"`
	Format  string `cbor:"format"`
	Chunker string `cbor:"chunker"`
	Whole   bool   `cbor:"whole"`
	Added   int64  `cbor:"added"` // unix seconds
	// Modified is the time of a complete file's last write, in unix nanoseconds; 0 if it is not recorded.
	Modified int64 `cbor:"modified,omitempty"`

	id      uint32
	existed bool // the record existed before this fetch
}

type nameRecord struct {
	CID       []byte `cbor:"cid"`
	Publisher []byte `cbor:"publisher,omitempty"`
	Set       int64  `cbor:"set"`
}

func newImageRecord(e rootnode.Entry, id uint32) imageRecord {
	return imageRecord{
		Root: e.Root.Bytes(), Size: e.Size, SHA256: e.SHA256, Kind: e.Kind, Format: e.Format,
		Chunker: e.Chunker, Added: time.Now().Unix(), id: id,
	}
}

func (r imageRecord) toEntry() (rootnode.Entry, error) {
	c, err := cid.Cast(r.Root)
	if err != nil {
		return rootnode.Entry{}, fmt.Errorf("%w: image record: %w", ErrCorrupt, err)
	}
	return rootnode.Entry{Kind: r.Kind, Root: c, Size: r.Size, SHA256: r.SHA256, Format: r.Format, Chunker: r.Chunker}, nil
}

// location is the position of a chunk in an image.
type location struct {
	image  uint32
	off    int64
	length int64
}

func putRecord(tx *bolt.Tx, bucket, key []byte, v any) error {
	raw, err := encoder.Marshal(v)
	if err != nil {
		return err
	}
	return tx.Bucket(bucket).Put(key, raw)
}

// getRecord returns ErrNotFound for an absent key.
func getRecord(tx *bolt.Tx, bucket, key []byte, v any) error {
	raw := tx.Bucket(bucket).Get(key)
	if raw == nil {
		return ErrNotFound
	}
	if err := decoder.Unmarshal(raw, v); err != nil {
		return fmt.Errorf("%w: %s record: %w", ErrCorrupt, bucket, err)
	}
	return nil
}

func imageKey(id uint32) []byte { return binary.BigEndian.AppendUint32(nil, id) }

func imageOf(tx *bolt.Tx, root cid.Cid) (r imageRecord, err error) {
	key := tx.Bucket(bByRoot).Get(root.Bytes())
	if key == nil {
		return r, ErrNotFound
	}
	err = getRecord(tx, bImages, key, &r)
	r.id = binary.BigEndian.Uint32(key)
	return r, err
}

// putImage writes a record, and assigns an id if it is 0.
func putImage(tx *bolt.Tx, r *imageRecord) error {
	if r.id == 0 {
		seq, err := tx.Bucket(bImages).NextSequence()
		if err != nil {
			return err
		}
		r.id = uint32(seq)
	}
	if err := putRecord(tx, bImages, imageKey(r.id), *r); err != nil {
		return err
	}
	return tx.Bucket(bByRoot).Put(r.Root, imageKey(r.id))
}

func leafKey(d digest, image uint32) []byte {
	return binary.BigEndian.AppendUint32(append(make([]byte, 0, 36), d[:]...), image)
}

func putLeaf(tx *bolt.Tx, d digest, l location) error {
	v := binary.BigEndian.AppendUint64(make([]byte, 0, 12), uint64(l.off))
	v = binary.BigEndian.AppendUint32(v, uint32(l.length))
	return tx.Bucket(bLeaves).Put(leafKey(d, l.image), v)
}

// leafLocations returns the locations of a chunk in all images.
func leafLocations(tx *bolt.Tx, d digest) []location {
	var out []location
	c := tx.Bucket(bLeaves).Cursor()
	for k, v := c.Seek(d[:]); k != nil && bytes.HasPrefix(k, d[:]); k, v = c.Next() {
		if len(k) == 36 && len(v) == 12 {
			out = append(out, decodeLocation(binary.BigEndian.Uint32(k[32:]), v))
		}
	}
	return out
}

func findLeafInImage(tx *bolt.Tx, d digest, image uint32) (l location, ok bool) {
	v := tx.Bucket(bLeaves).Get(leafKey(d, image))
	if len(v) != 12 {
		return l, false
	}
	return decodeLocation(image, v), true
}

func decodeLocation(image uint32, v []byte) location {
	return location{image: image, off: int64(binary.BigEndian.Uint64(v)), length: int64(binary.BigEndian.Uint32(v[8:]))}
}

// dropLeaves deletes the images' chunks from the index. Keys sort by digest, so it scans them all.
func dropLeaves(tx *bolt.Tx, images map[uint32]bool) error {
	return sweepKeys(tx, bLeaves, func(k []byte) bool { return len(k) != 36 || !images[binary.BigEndian.Uint32(k[32:])] })
}

// readNode returns a verified copy of a block that is not a leaf, or ErrNotFound or ErrCorrupt.
func (s *Store) readNode(c cid.Cid) ([]byte, error) {
	if err := CheckCID(c); err != nil {
		return nil, err
	}
	d := digestOf(c)
	var data []byte
	err := s.db.View(func(tx *bolt.Tx) error {
		data = bytes.Clone(tx.Bucket(bNodes).Get(d[:]))
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read node: %w", err)
	}
	if data == nil {
		return nil, fmt.Errorf("node %s: %w", c, ErrNotFound)
	}
	if err := verifyBlock(c, data); err != nil {
		return nil, err
	}
	return data, nil
}

func putNode(tx *bolt.Tx, c cid.Cid, data []byte) error {
	d := digestOf(c)
	return tx.Bucket(bNodes).Put(d[:], data)
}

// loadImageRecord returns ErrNotFound for an unknown entry root.
func (s *Store) loadImageRecord(root cid.Cid) (r imageRecord, err error) {
	err = s.db.View(func(tx *bolt.Tx) error {
		r, err = imageOf(tx, root)
		return err
	})
	return r, err
}

// loadRootRecord returns ErrNotFound for an unknown root.
func (s *Store) loadRootRecord(c cid.Cid) (r rootRecord, err error) {
	err = s.db.View(func(tx *bolt.Tx) error { return getRecord(tx, bRoots, c.Bytes(), &r) })
	return r, err
}

func eachImage(tx *bolt.Tx, visit func(imageRecord) error) error {
	return tx.Bucket(bImages).ForEach(func(k, _ []byte) error {
		var r imageRecord
		if err := getRecord(tx, bImages, k, &r); err != nil {
			return err
		}
		r.id = binary.BigEndian.Uint32(k)
		return visit(r)
	})
}
