package vmhost

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// chain is a VM with chained checkpoints.
type chain struct {
	rig
	m    *managed
	file string            // its volumes
	has  map[string]string // the expected content of each checkpoint
}

// place returns the offset of word i. Each word has its own block.
func place(i int) int64 { return int64(i) * blocks.Size }

func newChain(t *testing.T) *chain {
	r, file := volumeRig(t)
	c := &chain{rig: r, m: r.manage(t), file: file, has: map[string]string{}}
	c.m.sync(t, r.vm)
	c.m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
	return c
}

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
	if err := c.m.TakeCheckpoint(t.Context(), "web-0", name, ""); err != nil {
		t.Fatal(err)
	}
	c.has[name] = name
}

// wrong describes how the checkpoints in a Manager's folder differ from want.
func wrong(t *testing.T, vms string, want map[string]string) string {
	t.Helper()
	volumes := disks.VolumeDir(filepath.Join(vms, "web-0"))
	for name, word := range want {
		out := filepath.Join(t.TempDir(), "out")
		if err := disks.WriteCheckpoint(out, volumes, name); err != nil {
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

// copySparse copies a Manager's folder and preserves the holes in disks.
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

// The transfer also survives a crash of formd at any step.
func TestVolumesTransferToANewVMOfTheSameOwner(t *testing.T) {
	c := newChain(t)
	c.take(t, "one")
	c.write(t, "precious")
	heir := c.vm
	heir.ID, heir.Guest.Hostname = "new-0", "new"
	c.m.sync(t, heir)
	testwait.Until(t, c.patience, "the new VM replaces the old one", func() bool {
		list := c.m.List()
		return len(list) == 1 && list[0].ID == "new-0" && ready(list[0])
	})
	if err := c.m.TransferVolumes("web-0", "new-0", "otto"); !errors.Is(err, ErrNoVolumes) {
		t.Errorf("another owner's: %v", err)
	}
	if err := c.m.TransferVolumes("web-0", "new-0", "olga"); err != nil {
		t.Fatal(err)
	}
	var shots []string
	durable.CrashPoint = func(string) {
		dir := t.TempDir()
		copySparse(t, dir, c.cfg.Dir)
		shots = append(shots, dir)
	}
	t.Cleanup(func() { durable.CrashPoint = func(string) {} })
	heir.Restart++
	c.m.sync(t, heir)
	c.m.await(t, c.rig, "new-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.Restart == heir.Restart })
	c.m.end(t)
	durable.CrashPoint = func(string) {}
	if len(shots) < 3 {
		t.Errorf("only %d moments", len(shots))
	}
	for i, dir := range append(shots, c.cfg.Dir) {
		again := disks.NewStore(disks.Options{Dir: dir, Host: diskHost{c.m.Manager}, Logger: c.m.log})
		if _, err := again.PrepareVolumes(t.Context(), startOf(heir, "olga")); err != nil {
			t.Fatalf("moment %d: %v", i, err)
		}
		got, err := readStart(filepath.Join(again.VolumesOf("new-0"), rundir.DiskFile))
		if err != nil || string(got[:8]) != "precious" {
			t.Errorf("crash point %d: the volumes contain %q, want the old VM's data: %v", i, got[:min(8, len(got))], err)
		}
		if list, err := again.Checkpoints("new-0"); err != nil || len(list) != 2 || list[0].Name != "one" || !strings.HasPrefix(list[1].Name, "before-") {
			t.Errorf("moment %d: %+v, %v", i, list, err)
		}
	}
}

// The host makes them hourly if something has changed, and before a release of another pack.
func TestAutomaticCheckpoints(t *testing.T) {
	r, file := volumeRig(t)
	r.cfg.CheckpointEvery = time.Hour
	r.vm.Pack = "first"
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
	c := &chain{rig: r, m: m, file: file, has: map[string]string{}}
	hour := func(n int) []string {
		t.Helper()
		m.now.Store(func() time.Time { return time.Now().Add(time.Duration(n)*time.Hour + time.Minute) })
		m.disks.TakeDueCheckpoints(t.Context())
		return names(t, m.Manager, "web-0")
	}
	c.write(t, "first")
	if got := hour(0); len(got) != 0 {
		t.Errorf("checkpoints right after the start: %v, want none", got)
	}
	if got := hour(1); len(got) != 1 || !strings.HasPrefix(got[0], "hour-") {
		t.Errorf("checkpoints after an hour: %v, want one hourly checkpoint", got)
	}
	if got := hour(2); len(got) != 1 {
		t.Errorf("checkpoints after an hour without changes: %v, want still one", got)
	}
	c.write(t, "later")
	if got := hour(3); len(got) != 2 {
		t.Errorf("after a change: %v", got)
	}
	c.write(t, "third")
	r.vm.Pack, r.vm.Incarnation = "second", "second"
	r.vm.Restart++
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "the release", func(s vmspec.Status) bool { return ready(s) && s.Restart == r.vm.Restart })
	got := names(t, m.Manager, "web-0")
	if len(got) != 3 || !strings.HasPrefix(got[2], "release-") {
		t.Fatalf("after a release: %v", got)
	}
	if got := wrong(t, r.cfg.Dir, map[string]string{got[0]: "first", got[1]: "later", got[2]: "third"}); got != "" {
		t.Error(got)
	}
	c.write(t, "fourth")
	m.free.Store(func() (uint64, error) { return 0, nil })
	if got := hour(9); len(got) != 0 {
		t.Errorf("checkpoints on a full disk: %v, want none", got)
	}
}
