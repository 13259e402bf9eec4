package store

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// openShared opens a store like a second process would: each Open has its own locks.
func openShared(t *testing.T, dir string) *Store {
	t.Helper()
	s, err := Open(Config{Dir: dir, Shared: true, LockWait: 10 * time.Second})
	check(t, err)
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("close store: %v", err)
		}
	})
	return s
}

func TestSharedStoresTakeTurns(t *testing.T) {
	dir := t.TempDir()
	builder, reader := openShared(t, dir), openShared(t, dir)
	first := packOf(t, builder, "hello", randomBytes(1, 10<<10))
	if list, err := reader.List(t.Context()); err != nil || len(list) != 2 { // the pack and its base
		t.Fatalf("the reader lists %v, %v; want the pack and its base", list, err)
	}
	check(t, reader.Remove(t.Context(), first))
	if _, err := builder.Pack(t.Context(), first); !errors.Is(err, ErrNotFound) {
		t.Errorf("the builder still sees a pack that was removed: %v", err)
	}
}

// A process that runs transactions without a pause must still let other processes in.
func TestBusySharedStoreLetsOthersIn(t *testing.T) {
	dir := t.TempDir()
	busy := openShared(t, dir)
	c := packOf(t, busy, "hello", randomBytes(1, 10<<10))
	stop, ended := make(chan struct{}), make(chan error, 2)
	for range 2 {
		go func() {
			for {
				select {
				case <-stop:
					ended <- nil
					return
				default:
				}
				if _, err := busy.Pack(t.Context(), c); err != nil {
					ended <- err
					return
				}
			}
		}()
	}
	other := openShared(t, dir)
	if _, err := other.Pack(t.Context(), c); err != nil {
		t.Errorf("the other process could not read from the busy store: %v", err)
	}
	close(stop)
	for range 2 {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

func TestOnlyAProcessAloneCleansUp(t *testing.T) {
	dir := t.TempDir()
	builder, err := Open(Config{Dir: dir, Shared: true})
	check(t, err)
	onItsWay := filepath.Join(dir, "images", "x.tmp")
	check(t, os.WriteFile(onItsWay, []byte("x"), 0o600))
	other, err := Open(Config{Dir: dir, Shared: true})
	check(t, err)
	if _, err := os.Stat(onItsWay); err != nil {
		t.Errorf("opening the store deleted another process's temporary file: %v", err)
	}
	if _, err := other.GC(t.Context(), nil); !errors.Is(err, ErrInUse) {
		t.Errorf("GC while another process has the store open: got %v, want ErrInUse", err)
	}
	check(t, other.Close())
	if _, err := builder.GC(t.Context(), nil); err != nil {
		t.Errorf("GC alone: %v", err)
	}
	check(t, builder.Close())
	openShared(t, dir)
	if _, err := os.Stat(onItsWay); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the temporary file left by a crash was not removed: %v", err)
	}
}

// While one process imports an image, another neither imports, fetches nor builds the same one.
func TestSharedStoresWriteAnImageInTurn(t *testing.T) {
	for _, verb := range []string{"import", "fetch", "build"} {
		t.Run(verb, func(t *testing.T) {
			t.Parallel()
			net, origin, _ := newOriginAndNode(t)
			layer, file, dir := randomBytes(1, 1<<20), filepath.Join(t.TempDir(), "layer"), t.TempDir()
			check(t, os.WriteFile(file, layer, 0o600))
			pack := packOf(t, origin, "hello", layer)
			car := exportBytes(t, origin, pack)
			first, second := openShared(t, dir), openShared(t, dir)
			net.join("second", second)
			write := func(ctx context.Context) (err error) {
				switch verb {
				case "import":
					_, err = second.Import(ctx, bytes.NewReader(car))
				case "fetch":
					err = second.Fetch(ctx, pack, FetchOptions{From: []peer.ID{"origin"}})
				case "build":
					_, err = second.AddImage(ctx, file, "layer", "squashfs")
				}
				return err
			}
			waited := make(chan error, 1)
			interfere := sync.OnceFunc(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if err := write(ctx); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("the second process did not wait for the first: %v", err)
				}
				go func() { waited <- write(t.Context()) }()
			})
			first.disk.writeAt = func(f *os.File, data []byte, off int64) (int, error) {
				interfere()
				return f.WriteAt(data, off)
			}
			_, err := first.Import(t.Context(), bytes.NewReader(car))
			check(t, errors.Join(err, <-waited))
			checkPack(t, second, pack, layer)
			checkEmptyOfTmp(t, second)
		})
	}
}
