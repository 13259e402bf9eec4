package store

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/rootnode"
)

// GC deletes unreferenced data and returns the bytes of image files that it freed. It keeps pins,
// named bases, running fetches and additions, and the packs, bases and entry roots that keep
// returns (those of running VMs and live specs). For an IPFS root from FetchPackages, it keeps the
// packages. keep is called once and may be nil. Unreferenced
// images younger than Config.Grace also stay, so that a running build loses nothing. GC returns
// ErrInUse while another process has the store open, because that process's needs are unknown.
func (s *Store) GC(_ context.Context, keep func() []cid.Cid) (freed int64, err error) {
	alone, err := runIfAlone(s.folderLock, func() error {
		freed, err = s.markAndSweep(keep)
		return err
	})
	if err == nil && !alone {
		err = ErrInUse
	}
	if err != nil {
		return 0, fmt.Errorf("gc: %w", err)
	}
	return freed, nil
}

func (s *Store) markAndSweep(keep func() []cid.Cid) (freed int64, err error) {
	// One write transaction stops images being added, touched or pinned between mark and sweep.
	err = s.updateCatalogue(func(tx *bolt.Tx) error {
		var roots []cid.Cid
		if keep != nil {
			roots = append(roots, keep()...)
		}
		roots = append(roots, s.inFlight()...)
		if err := appendKeyCIDs(tx, bPins, &roots); err != nil {
			return err
		}
		if err := eachName(tx, func(n Name) { roots = append(roots, n.CID) }); err != nil {
			return err
		}
		m := gcMarker{tx: tx, log: s.log, nodes: map[digest]bool{}, images: map[cid.Cid]bool{}, cutoff: time.Now().Add(-s.cfg.Grace).Unix()}
		for _, c := range roots {
			m.markRoot(c)
		}
		freed, err = s.sweepUnmarked(tx, m)
		return err
	})
	return freed, err
}

func (s *Store) inFlight() []cid.Cid {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.AppendSeq(slices.Collect(maps.Keys(s.jobs)), maps.Keys(s.entryLocks))
}

type gcMarker struct {
	tx     *bolt.Tx
	log    *slog.Logger
	nodes  map[digest]bool
	images map[cid.Cid]bool // entry roots
	cutoff int64            // unix seconds; younger unreferenced images stay
}

// markRoot marks everything that is reachable from c and readable. A spec can name any CID, and a
// bad one must not stop the collection. So an invalid CID marks nothing, and a node that is damaged
// or not a root marks only itself.
func (m *gcMarker) markRoot(c cid.Cid) {
	if CheckCID(c) != nil {
		return
	}
	if c.Type() != cid.DagCBOR {
		m.markImage(c)
		return
	}
	d := digestOf(c)
	data := m.tx.Bucket(bNodes).Get(d[:])
	if m.nodes[d] || data == nil {
		return
	}
	m.nodes[d] = true
	if err := m.markSignature(c); err != nil {
		m.log.Warn("cannot follow a signature; keeping its root", "pack", c, "err", err)
	}
	if w, _ := decodeIPFSRoot(data); w != nil { // decodeRoot reports a damaged node
		for _, p := range w.Packages {
			m.markImage(p.Image.Root.Cid)
		}
		return
	}
	n, err := decodeRoot(data)
	if err != nil {
		m.log.Warn("cannot decode a kept node; keeping it without the data that it links to", "pack", c, "err", err)
		return
	}
	if n.pack != nil {
		m.markRoot(n.pack.Base)
	}
	for _, e := range n.entries() {
		m.markImage(e.Root)
	}
	m.markPackages(n)
}

func (m *gcMarker) markSignature(root cid.Cid) error {
	var rec rootRecord
	err := getRecord(m.tx, bRoots, root.Bytes(), &rec)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	sig, err := cid.Cast(rec.Sig)
	if err != nil {
		return err
	}
	if err := CheckCID(sig); err != nil {
		return err
	}
	m.nodes[digestOf(sig)] = true
	return nil
}

// markImage marks an image and those of its interior nodes that are readable.
func (m *gcMarker) markImage(root cid.Cid) {
	if m.images[root] {
		return
	}
	m.images[root] = true
	if err := m.markTree(root); err != nil {
		m.log.Warn("cannot follow an image's nodes; keeping the image", "entry", root, "err", err)
	}
}

func (m *gcMarker) markTree(root cid.Cid) error {
	r, err := imageOf(m.tx, root)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	e, err := r.toEntry()
	if err != nil {
		return err
	}
	_, err = readTree(e, func(c cid.Cid) ([]byte, error) {
		d := digestOf(c)
		m.nodes[d] = true
		if data := m.tx.Bucket(bNodes).Get(d[:]); data != nil {
			return data, nil
		}
		return nil, ErrNotFound
	})
	if errors.Is(err, ErrNotFound) { // a fetch that has only begun
		return nil
	}
	return err
}

func (s *Store) sweepUnmarked(tx *bolt.Tx, m gcMarker) (freed int64, err error) {
	dead := map[uint32]bool{}
	var files []string
	err = eachImage(tx, func(r imageRecord) error {
		e, err := r.toEntry()
		if err != nil {
			return err
		}
		switch {
		case m.images[e.Root]:
		case r.Added > m.cutoff:
			m.markImage(e.Root)
		default:
			dead[r.id] = true
			freed += r.Size
			files = append(files, s.imagePath(e.Root), s.partPath(e.Root))
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	if err := deleteImageRecordsTx(tx, dead); err != nil {
		return 0, err
	}
	if err := sweepKeys(tx, bRoots, func(k []byte) bool {
		c, err := cid.Cast(k)
		return err == nil && CheckCID(c) == nil && m.nodes[digestOf(c)]
	}); err != nil {
		return 0, err
	}
	if err := sweepKeys(tx, bNodes, func(k []byte) bool { return len(k) == sha256.Size && m.nodes[digest(k)] }); err != nil {
		return 0, err
	}
	if err := sweepPackages(tx, m); err != nil {
		return 0, err
	}
	// Delete the files before the commit, because an addition may reuse their names right after it.
	// If the commit fails, Open finds the files missing and deletes their records.
	for _, f := range files {
		if err := os.Remove(f); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
	}
	return freed, nil
}

// sweepKeys deletes the keys of a bucket that are not live.
func sweepKeys(tx *bolt.Tx, bucket []byte, live func(k []byte) bool) error {
	var dead [][]byte
	err := tx.Bucket(bucket).ForEach(func(k, _ []byte) error {
		if !live(k) {
			dead = append(dead, bytes.Clone(k))
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, k := range dead {
		if err := tx.Bucket(bucket).Delete(k); err != nil {
			return err
		}
	}
	return nil
}

// Verify reads a pack, base or entry root from disk and checks its hashes. It returns ErrCorrupt
// for the first image that has changed, or ErrIncomplete if data is missing.
func (s *Store) Verify(ctx context.Context, c cid.Cid) error {
	var entries []rootnode.Entry
	if r, err := s.loadImageRecord(c); err == nil {
		e, err := r.toEntry()
		if err != nil {
			return err
		}
		entries = []rootnode.Entry{e}
	} else {
		n, err := s.loadRoot(c)
		if err != nil {
			return fmt.Errorf("verify %s: %w", c, err)
		}
		if entries, err = s.allEntries(n); err != nil {
			return fmt.Errorf("verify %s: %w", c, err)
		}
	}
	for _, e := range entries {
		if err := s.verifyImage(ctx, e); err != nil {
			return fmt.Errorf("verify %s: %w", c, err)
		}
	}
	return nil
}

func (s *Store) verifyImage(ctx context.Context, e rootnode.Entry) error {
	path, err := s.Path(e)
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	whole := sha256.New()
	if _, err := io.Copy(whole, ctxReader{ctx, f}); err != nil {
		return fmt.Errorf("image %s: %w", e.Root, err)
	}
	if !bytes.Equal(whole.Sum(nil), e.SHA256) {
		return fmt.Errorf("image %s: %w", e.Root, ErrCorrupt)
	}
	return nil
}
