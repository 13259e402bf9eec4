package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"
)

// Defaults of Config.
const (
	defaultMaxPack  = 64 << 30
	defaultGrace    = time.Hour
	defaultStall    = 10 * time.Second
	defaultRecheck  = time.Hour
	defaultLockWait = 5 * time.Second
)

// Store keeps packs in one folder. Create it with Open.
type Store struct {
	cfg        Config
	log        *slog.Logger
	disk       disk
	db         *database
	folderLock *os.File
	repairs    []string        // written only by Open
	ctx        context.Context // cancelled by Close
	cancel     context.CancelFunc
	work       sync.WaitGroup // fetches and announcements

	// Never hold mu while starting a transaction or a transfer. Locking mu inside one is allowed.
	mu         sync.Mutex
	closed     bool
	fetcher    Fetcher
	jobs       map[cid.Cid]*fetchJob     // running fetches, by root
	entryLocks map[cid.Cid]chan struct{} // entries being created; closed when done
	parts      map[cid.Cid]*part         // entries being fetched; also served to peers
	trees      treeCache
	verifiedAt map[uint32]time.Time // when this process last verified each image
}

// Open opens or creates the store in cfg.Dir, cleans up after a crash, and repairs damage; see
// Repairs. It returns ErrLocked if another process has the store open, unless both set Config.Shared.
func Open(cfg Config) (*Store, error) {
	if cfg.Dir == "" {
		return nil, errors.New("store: Dir is required")
	}
	cfg.MaxPack = cmp.Or(cfg.MaxPack, defaultMaxPack)
	cfg.Grace = cmp.Or(cfg.Grace, defaultGrace)
	cfg.Stall = cmp.Or(cfg.Stall, defaultStall)
	cfg.Recheck = cmp.Or(cfg.Recheck, defaultRecheck)
	cfg.LockWait = cmp.Or(cfg.LockWait, defaultLockWait)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	// Hypervisors run as other users. They may open an image by its path, but not list the folder.
	for _, d := range []string{cfg.Dir, filepath.Join(cfg.Dir, "images")} {
		if err := os.MkdirAll(d, 0o711); err != nil {
			return nil, fmt.Errorf("open store: %w", err)
		}
	}
	db := newDatabase(cfg.Dir, cfg.Shared, cfg.LockWait)
	ctx, cancel := context.WithCancel(context.Background())
	s := &Store{
		cfg: cfg, log: cfg.Logger, disk: realDisk, db: db, ctx: ctx, cancel: cancel, fetcher: cfg.Fetcher,
		jobs: map[cid.Cid]*fetchJob{}, entryLocks: map[cid.Cid]chan struct{}{}, parts: map[cid.Cid]*part{},
		verifiedAt: map[uint32]time.Time{},
	}
	err := s.openIndex()
	if err == nil {
		s.folderLock, err = openFolderLock(cfg.Dir, s.recoverFromCrash)
	}
	if err == nil {
		err = s.adoptImages()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open store: %w", err), s.Close())
	}
	return s, nil
}

// Close cancels running fetches, waits for them, and releases the folder.
func (s *Store) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.work.Wait()
	err := s.db.Close()
	if s.folderLock != nil {
		err = errors.Join(err, s.folderLock.Close())
	}
	if err != nil {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}

// WaitForDamage returns ErrCorrupt once the index is damaged while the store is open, or nil when ctx ends. The store is
// then useless until it is opened again.
func (s *Store) WaitForDamage(ctx context.Context) error {
	select {
	case <-s.db.damaged.Done():
		return context.Cause(s.db.damaged)
	case <-ctx.Done():
		return nil
	}
}

// SetFetcher sets the network for fetches that start from now on.
func (s *Store) SetFetcher(f Fetcher) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fetcher = f
}

func (s *Store) markVerified(image uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.verifiedAt[image] = time.Now()
}

// isRecentlyVerified reports whether an image's chunks can be served without hashing them again.
func (s *Store) isRecentlyVerified(image uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.verifiedAt[image]
	return ok && time.Since(at) < s.cfg.Recheck
}

func (s *Store) imagePath(root cid.Cid) string {
	return filepath.Join(s.cfg.Dir, "images", root.String()+".img")
}

func (s *Store) partPath(root cid.Cid) string {
	return filepath.Join(s.cfg.Dir, "images", root.String()+".part")
}

// recoverFromCrash makes files and records agree. An image that was renamed but not recorded as
// complete becomes a part again. It deletes unfinished files without a record, and the records of
// files that are gone or changed.
func (s *Store) recoverFromCrash() error {
	var records []imageRecord
	err := s.db.View(func(tx *bolt.Tx) error {
		return eachImage(tx, func(r imageRecord) error { records = append(records, r); return nil })
	})
	if err != nil {
		return err
	}
	known := map[string]bool{}
	lost := map[uint32]bool{}
	for _, r := range records {
		e, err := r.toEntry()
		if err != nil {
			return err
		}
		img, part := s.imagePath(e.Root), s.partPath(e.Root)
		if !r.Whole {
			if err := os.Rename(img, part); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			known[part] = true
			if _, err := os.Stat(part); errors.Is(err, fs.ErrNotExist) {
				lost[r.id] = true
			}
			continue
		}
		if isIntact, err := s.checkImageFile(r, e); err != nil {
			return err
		} else if !isIntact {
			lost[r.id] = true
		}
	}
	if err := s.deleteImageRecords(lost); err != nil {
		return err
	}
	return s.removeUnknownFiles(known)
}

func (s *Store) removeUnknownFiles(known map[string]bool) error {
	dir := filepath.Join(s.cfg.Dir, "images")
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, f := range files {
		p := filepath.Join(dir, f.Name())
		ours := slices.Contains([]string{".img", ".part", ".tmp", ".lock"}, filepath.Ext(p))
		if _, isImage := rootOfImageFile(f.Name()); ours && !isImage && !known[p] {
			if err := os.Remove(p); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteImageRecords deletes the records of images and their chunks' index entries.
func (s *Store) deleteImageRecords(images map[uint32]bool) error {
	if len(images) == 0 {
		return nil
	}
	return s.db.Update(func(tx *bolt.Tx) error { return deleteImageRecordsTx(tx, images) })
}

func deleteImageRecordsTx(tx *bolt.Tx, images map[uint32]bool) error {
	for id := range images {
		var r imageRecord
		if err := getRecord(tx, bImages, imageKey(id), &r); err != nil {
			return err
		}
		if err := tx.Bucket(bImages).Delete(imageKey(id)); err != nil {
			return err
		}
		if err := tx.Bucket(bByRoot).Delete(r.Root); err != nil {
			return err
		}
	}
	return dropLeaves(tx, images)
}
