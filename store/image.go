package store

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/ipfs/boxo/chunker"
	"github.com/ipfs/boxo/ipld/unixfs/importer/balanced"
	"github.com/ipfs/boxo/ipld/unixfs/importer/helpers"
	"github.com/ipfs/go-cid"
	ipld "github.com/ipfs/go-ipld-format"
	"github.com/multiformats/go-multihash"
	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/rootnode"
)

// AddImage chunks and hashes the file at path and moves it into the store, by copying if it is on
// another file system. Nothing may write to the file afterwards. kind and format become the fields
// of the Entry. If the store already has the image, AddImage only removes path.
func (s *Store) AddImage(ctx context.Context, path, kind, format string) (rootnode.Entry, error) {
	e, nodes, err := chunkFile(ctx, path, kind, format)
	if err != nil {
		return rootnode.Entry{}, fmt.Errorf("add image %s: %w", path, err)
	}
	release, err := s.lockEntry(ctx, e.Root)
	if err != nil {
		return rootnode.Entry{}, fmt.Errorf("add image %s: %w", path, err)
	}
	defer release()
	if err := s.adoptFile(e, nodes, path); err != nil {
		return rootnode.Entry{}, fmt.Errorf("add image %s: %w", path, err)
	}
	return e, nil
}

// chunkFile splits and hashes a file, and returns its entry and interior nodes.
func chunkFile(ctx context.Context, path, kind, format string) (e rootnode.Entry, nodes interiorNodes, err error) {
	f, err := os.Open(path)
	if err != nil {
		return e, nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return e, nil, err
	}
	if !st.Mode().IsRegular() || st.Size() == 0 {
		return e, nil, errors.New("the file is empty or not a regular file")
	}
	whole := sha256.New()
	nodes = interiorNodes{}
	params := helpers.DagBuilderParams{
		Maxlinks: MaxLinks, RawLeaves: true, Dagserv: nodes,
		CidBuilder: cid.V1Builder{Codec: cid.DagProtobuf, MhType: multihash.SHA2_256},
	}
	db, err := params.New(chunk.NewBuzhash(io.TeeReader(ctxReader{ctx, f}, whole)))
	if err != nil {
		return e, nil, err
	}
	root, err := balanced.Layout(db)
	if err != nil {
		return e, nil, err
	}
	e = rootnode.Entry{Kind: kind, Root: root.Cid(), Size: st.Size(), SHA256: whole.Sum(nil), Format: format, Chunker: DefaultChunker}
	return e, nodes, e.Validate()
}

// ctxReader ends a long read when ctx ends.
type ctxReader struct {
	ctx context.Context
	r   io.Reader
}

func (r ctxReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(p)
}

// interiorNodes is a DAG service that collects interior nodes. Leaves stay in the image file.
type interiorNodes map[cid.Cid][]byte

func (n interiorNodes) Add(_ context.Context, nd ipld.Node) error {
	if nd.Cid().Type() != cid.Raw {
		n[nd.Cid()] = nd.RawData()
	}
	return nil
}

func (n interiorNodes) AddMany(ctx context.Context, nds []ipld.Node) error {
	for _, nd := range nds {
		if err := n.Add(ctx, nd); err != nil {
			return err
		}
	}
	return nil
}

func (n interiorNodes) get(c cid.Cid) ([]byte, error) {
	data, ok := n[c]
	if !ok {
		return nil, ErrNotFound
	}
	return data, nil
}

var errWriteOnly = errors.New("the importer only adds")

func (interiorNodes) Get(context.Context, cid.Cid) (ipld.Node, error)            { return nil, errWriteOnly }
func (interiorNodes) GetMany(context.Context, []cid.Cid) <-chan *ipld.NodeOption { return nil }
func (interiorNodes) Remove(context.Context, cid.Cid) error                      { return errWriteOnly }
func (interiorNodes) RemoveMany(context.Context, []cid.Cid) error                { return errWriteOnly }

// adoptFile moves the file into the store and records it. The caller has locked the entry.
func (s *Store) adoptFile(e rootnode.Entry, nodes interiorNodes, path string) error {
	old, err := s.touchImage(e.Root)
	switch {
	case errors.Is(err, ErrNotFound):
	case err != nil:
		return err
	case old.Whole:
		if path != s.imagePath(e.Root) {
			return os.Remove(path)
		}
		return nil
	}
	t, err := readTree(e, nodes.get)
	if err != nil {
		return err
	}
	if err := s.moveIntoStore(path, e); err != nil {
		return err
	}
	r := newImageRecord(e, old.id)
	if err := s.indexImage(&r, t, nodes); err != nil {
		return err
	}
	s.markVerified(r.id)
	if err := os.Remove(s.partPath(e.Root)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// touchImage restarts an image's GC grace period and returns its record, or ErrNotFound.
func (s *Store) touchImage(root cid.Cid) (r imageRecord, err error) {
	err = s.db.Update(func(tx *bolt.Tx) error {
		if r, err = imageOf(tx, root); err != nil {
			return err
		}
		r.Added = time.Now().Unix()
		return putImage(tx, &r)
	})
	return r, err
}

// moveIntoStore moves path durably to the image's final name.
func (s *Store) moveIntoStore(path string, e rootnode.Entry) error {
	final := s.imagePath(e.Root)
	if path == final {
		return nil
	}
	err := os.Rename(path, final+".tmp")
	if errors.Is(err, unix.EXDEV) {
		if err = copyFile(path, final+".tmp"); err == nil {
			err = os.Remove(path)
		}
	}
	if err != nil {
		return err
	}
	return commitFile(final+".tmp", final)
}

// commitFile makes a file read-only and durable, and gives it its final name.
func commitFile(tmp, final string) error {
	if err := os.Chmod(tmp, 0o444); err != nil {
		return err
	}
	if err := syncPath(tmp); err != nil {
		return err
	}
	if err := os.Rename(tmp, final); err != nil {
		return err
	}
	return syncPath(filepath.Dir(final))
}

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// indexBatch is the number of leaves indexed in one transaction. It limits memory use.
const indexBatch = 16384

// indexImage records an image whose file is in place. The last transaction marks it complete.
func (s *Store) indexImage(r *imageRecord, t *chunks.Tree, nodes interiorNodes) error {
	r.Whole = false
	err := s.db.Update(func(tx *bolt.Tx) error {
		for c, data := range nodes {
			if err := putNode(tx, c, data); err != nil {
				return err
			}
		}
		return putImage(tx, r)
	})
	if err != nil {
		return fmt.Errorf("index: %w", err)
	}
	for from := 0; from < t.NumLeaves(); from += indexBatch {
		to := min(from+indexBatch, t.NumLeaves())
		err := s.db.Update(func(tx *bolt.Tx) error {
			for i := from; i < to; i++ {
				off, length := t.Span(i)
				if err := putLeaf(tx, t.Digest(i), location{r.id, off, length}); err != nil {
					return err
				}
			}
			if to < t.NumLeaves() {
				return nil
			}
			return s.putCompleteImage(tx, r)
		})
		if err != nil {
			return fmt.Errorf("index: %w", err)
		}
	}
	return nil
}

// Path returns the image file of an entry, or ErrNotFound or ErrIncomplete. The file has mode 0444
// and exists until GC removes the image.
func (s *Store) Path(e rootnode.Entry) (string, error) {
	r, err := s.loadImageRecord(e.Root)
	if err != nil {
		return "", fmt.Errorf("image %s: %w", e.Root, err)
	}
	if !r.Whole {
		return "", fmt.Errorf("image %s: %w", e.Root, ErrIncomplete)
	}
	return s.imagePath(e.Root), nil
}
