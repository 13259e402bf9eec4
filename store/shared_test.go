package store

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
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
