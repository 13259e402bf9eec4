package disks

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const testDiskBytes = 64 << 20

// testHost is a node whose VMs are only entries in a map.
type testHost struct {
	mu       sync.Mutex
	replicas map[string]Replica
	deleted  map[string]bool
}

func (h *testHost) Replicas() []Replica {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.SortedFunc(maps.Values(h.replicas), func(a, b Replica) int { return strings.Compare(a.ID, b.ID) })
}

func (h *testHost) FindReplica(id string) (Replica, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r, ok := h.replicas[id]; ok {
		return r, nil
	}
	return Replica{}, errors.New("no such VM")
}

func (h *testHost) DesiredStart(string) string { return StartID("1", 0) }

func (h *testHost) DesiredRestore(string) (string, bool) { return "wanted", true }

func (h *testHost) IsDeleted(id, _ string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.deleted[id]
}

func (h *testHost) change(id string, change func(*Replica)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.replicas[id]
	change(&r)
	h.replicas[id] = r
}

func newTestStore(t *testing.T, dir string) (*Store, *testHost) {
	h := &testHost{replicas: map[string]Replica{}, deleted: map[string]bool{}}
	return NewStore(Options{Dir: dir, CheckpointEvery: time.Hour, Host: h, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}), h
}

// wholeCopier is a running VM that always copies the whole disk in the folder that it names.
type wholeCopier string

func (dir wholeCopier) CopyVolumes(_ context.Context, r CopyRequest) (Copy, error) {
	disk := filepath.Join(string(dir), DiskFile)
	if err := CheckCopiesFit([]string{disk}, r.Room); err != nil {
		return Copy{}, err
	}
	return Copy{Whole: true, Raw: true}, durable.CopyFile(filepath.Join(string(dir), r.Name), disk)
}

// run adds a running VM with empty volumes, and returns the path of their disk.
func (h *testHost) run(t *testing.T, s *Store, id string) string {
	t.Helper()
	_, err := s.PrepareVolumes(t.Context(), Start{ID: id, Owner: "olga", StartID: h.DesiredStart(id)})
	disk := filepath.Join(s.VolumesOf(id), DiskFile)
	must(t, errors.Join(err, os.WriteFile(disk, nil, 0o600), os.Truncate(disk, testDiskBytes)))
	h.change(id, func(r *Replica) {
		*r = Replica{ID: id, VolumeBytes: testDiskBytes, HasVolumes: true, Running: true, StartedAt: time.Now(), VM: wholeCopier(s.VolumesOf(id))}
	})
	return disk
}

// chain is the VM web-0, with chained checkpoints.
type chain struct {
	s    *Store
	host *testHost
	file string            // its volumes
	has  map[string]string // the expected content of each checkpoint
}

func newChain(t *testing.T) *chain {
	s, h := newTestStore(t, t.TempDir())
	return &chain{s: s, host: h, file: h.run(t, s, "web-0"), has: map[string]string{}}
}

func names(t *testing.T, s *Store, id string) (out []string) {
	t.Helper()
	list, err := s.Checkpoints(id)
	must(t, err)
	for _, c := range list {
		out = append(out, c.Name)
	}
	return out
}

// place returns the offset of word i. Each word has its own block.
func place(i int) int64 { return int64(i) * blocks.Size }

func (c *chain) write(t *testing.T, words ...string) {
	t.Helper()
	f, err := os.OpenFile(c.file, os.O_WRONLY, 0)
	for i, word := range words {
		if err == nil {
			_, err = f.WriteAt([]byte(word), place(i))
		}
	}
	must(t, errors.Join(err, f.Close()))
}

// take makes a checkpoint with its name in the first block and in one other.
func (c *chain) take(t *testing.T, name string) {
	t.Helper()
	words := []string{name}
	for range len(c.has) {
		words = append(words, "old")
	}
	c.write(t, append(words, name)...)
	if err := c.s.TakeCheckpoint(t.Context(), "web-0", name, ""); err != nil {
		t.Fatal(err)
	}
	c.has[name] = name
}

// wrong describes how the checkpoints in a Store's folder differ from want.
func wrong(t *testing.T, vms string, want map[string]string) string {
	t.Helper()
	volumes := VolumeDir(filepath.Join(vms, "web-0"))
	for name, word := range want {
		out := filepath.Join(t.TempDir(), "out")
		if err := WriteCheckpoint(out, volumes, name); err != nil {
			return err.Error()
		}
		f, err := os.Open(out)
		if err != nil {
			t.Fatal(err)
		}
		first := make([]byte, len(word))
		_, err = f.ReadAt(first, 0)
		if err := errors.Join(err, f.Close()); err != nil || string(first) != word {
			return name + " has " + string(first)
		}
	}
	return ""
}

// copySparse copies a Store's folder and preserves the holes in disks.
func copySparse(t *testing.T, to, from string) {
	t.Helper()
	err := filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		name, relErr := filepath.Rel(from, path)
		switch {
		case errors.Join(err, relErr) != nil:
			return errors.Join(err, relErr)
		case d.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o700)
		case !d.Type().IsRegular():
			return nil
		}
		return durable.CopyFile(filepath.Join(to, name), path)
	})
	if err != nil {
		t.Fatal(err)
	}
}
