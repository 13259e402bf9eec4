package download

import (
	"bytes"
	"crypto/sha256"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/store/internal/chunks"
)

// The hashing goroutine and Finish can reach the last leaf in either order. The hash must cover it.
func TestFileHashWithConcurrentHasher(t *testing.T) {
	data := bytes.Repeat([]byte("leaf"), 1<<10)
	digest := sha256.Sum256(data)
	e := Image{Size: int64(len(data)), SHA256: digest[:], Tree: &chunks.Tree{}, PartPath: filepath.Join(t.TempDir(), "part")}
	e.Tree.Append(digest, e.Size)
	p, err := OpenPart(e, plainStorage{}, plainStorage{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	if _, err := p.Put(0, data); err != nil {
		t.Fatal(err)
	}
	for range 1500 {
		p.hashing.Lock()
		var ended atomic.Bool
		var hasher sync.WaitGroup
		hasher.Go(func() {
			for !ended.Load() {
				if err := p.tryAdvanceHash(0, data); err != nil {
					t.Error(err)
				}
			}
		})
		p.next = 0
		p.hash.Reset()
		hasher.Go(func() {
			runtime.Gosched()
			p.hashing.Unlock()
		})
		sum, err := p.fileHash()
		ended.Store(true)
		hasher.Wait()
		if err != nil || !bytes.Equal(sum, e.SHA256) {
			t.Fatalf("sum %x, %v; want %x", sum, err, e.SHA256)
		}
	}
}

// plainStorage writes to the file, but neither syncs nor keeps a journal.
type plainStorage struct {
	Journal
	Disk
}

func (plainStorage) Clear() error                          { return nil }
func (plainStorage) Append([]int32, bool) error            { return nil }
func (plainStorage) Allocate(f *os.File, size int64) error { return f.Truncate(size) }
func (plainStorage) SyncData(*os.File) error               { return nil }
func (plainStorage) WriteAt(f *os.File, data []byte, off int64) error {
	_, err := f.WriteAt(data, off)
	return err
}
