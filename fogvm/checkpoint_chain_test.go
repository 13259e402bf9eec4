package fogvm

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/internal/blocks"
	"github.com/formthefog/formation/internal/testwait"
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
	c.m.await(t, r, "web-0", "ready", func(s Status) bool { return ready(s) && s.HasVolumes })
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
	volumes := volumeDir(filepath.Join(vms, "web-0"))
	for name, word := range want {
		out := filepath.Join(t.TempDir(), "out")
		if err := writeCheckpoint(out, volumes, name); err != nil {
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

// Each checkpoint stores only its changes, and deleting one leaves the others intact, even if formd
// crashes at any step.
func TestCheckpointChainSurvivesDeletions(t *testing.T) {
	c := newChain(t)
	type shot struct {
		what, dir string
		want      map[string]string
	}
	var shots []shot
	during := ""
	crashPoint = func(what string) {
		if during != "" {
			dir := t.TempDir()
			copySparse(t, dir, c.cfg.Dir)
			shots = append(shots, shot{during + ": " + what, dir, maps.Clone(c.has)})
		}
	}
	t.Cleanup(func() { crashPoint = func(string) {} })
	for _, name := range []string{"one", "two", "three", "four"} {
		during = "take " + name
		c.take(t, name)
	}
	list, err := c.m.Checkpoints("web-0")
	if err != nil || len(list) != 4 || list[3].Used > 4*blocks.Size {
		t.Errorf("%+v, %v", list, err)
	}
	for _, name := range []string{"two", "one", "four"} {
		during = "delete " + name
		delete(c.has, name)
		if err := c.m.DropCheckpoint("web-0", name); err != nil {
			t.Fatal(err)
		}
		if got := wrong(t, c.cfg.Dir, c.has); got != "" {
			t.Errorf("without %s: %s", name, got)
		}
	}
	during = "take five"
	c.take(t, "five")
	during = ""
	if got := names(t, c.m.Manager, "web-0"); !slices.Equal(got, []string{"three", "five"}) {
		t.Errorf("checkpoints: %v", got)
	}
	if len(shots) < 15 {
		t.Errorf("only %d moments", len(shots))
	}
	for _, s := range shots {
		if got := wrong(t, s.dir, s.want); got != "" {
			t.Errorf("ended after %s: %s", s.what, got)
		}
		again := &Manager{cfg: Config{Dir: s.dir}, log: c.m.log, now: time.Now}
		if err := again.compactCheckpoints(volumeDir(filepath.Join(s.dir, "web-0"))); err != nil {
			t.Errorf("ended after %s: %v", s.what, err)
		}
		if got := wrong(t, s.dir, s.want); got != "" {
			t.Errorf("after a crash at %s and a new compaction: %s", s.what, got)
		}
	}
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
		return copyFile(filepath.Join(to, name), path)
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
	crashPoint = func(string) {
		dir := t.TempDir()
		copySparse(t, dir, c.cfg.Dir)
		shots = append(shots, dir)
	}
	t.Cleanup(func() { crashPoint = func(string) {} })
	heir.Restart++
	c.m.sync(t, heir)
	c.m.await(t, c.rig, "new-0", "ready again", func(s Status) bool { return ready(s) && s.Restart == heir.Restart })
	c.m.end(t)
	crashPoint = func(string) {}
	if len(shots) < 3 {
		t.Errorf("only %d moments", len(shots))
	}
	for i, dir := range append(shots, c.cfg.Dir) {
		again := &Manager{cfg: Config{Dir: dir}, log: c.m.log, now: time.Now, free: func() (uint64, error) { return 1 << 40, nil }}
		if _, err := again.prepareVolumes(heir, "olga"); err != nil {
			t.Fatalf("moment %d: %v", i, err)
		}
		got, err := os.ReadFile(filepath.Join(again.volumesOf("new-0"), diskFile))
		if err != nil || string(got[:8]) != "precious" {
			t.Errorf("crash point %d: the volumes contain %q, want the old VM's data: %v", i, got[:min(8, len(got))], err)
		}
		if list, err := again.Checkpoints("new-0"); err != nil || len(list) != 2 || list[0].Name != "one" || !strings.HasPrefix(list[1].Name, "before-") {
			t.Errorf("moment %d: %+v, %v", i, list, err)
		}
	}
}

// This also works for a stopped VM.
func TestSendAndReceiveCheckpoint(t *testing.T) {
	c := newChain(t)
	c.take(t, "one")
	c.write(t, "later")
	stopped := c.vm
	stopped.Run = false
	c.m.sync(t, stopped)
	c.m.await(t, c.rig, "web-0", "stopped", func(s Status) bool { return s.Phase == Stopped })
	if err := c.m.TakeCheckpoint(t.Context(), "web-0", "two", "of a machine that is stopped"); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"one": "one", "two": "later"}
	for name, word := range map[string]string{"one": "one", "two": "later"} {
		var b bytes.Buffer
		if err := c.m.SendCheckpoint(t.Context(), "web-0", name, &b, func(int64) error { return nil }); err != nil {
			t.Fatal(err)
		}
		if err := c.m.ReceiveCheckpoint(t.Context(), "web-0", "back-"+name, "", &b); err != nil {
			t.Fatal(err)
		}
		want["back-"+name] = word
	}
	if got := wrong(t, c.cfg.Dir, want); got != "" {
		t.Error(got)
	}
	if err := c.m.ReceiveCheckpoint(t.Context(), "web-0", "cut", "", strings.NewReader("fogdisk1")); err == nil {
		t.Error("a truncated disk was accepted as a checkpoint")
	}
	if got := names(t, c.m.Manager, "web-0"); len(got) != 4 {
		t.Errorf("checkpoints: %v", got)
	}
}

func TestVolumeTransferKeepsNewerCheckpoints(t *testing.T) {
	c := newChain(t)
	old := filepath.Join(c.cfg.Dir, volumesDir, "old-0")
	if err := saveVolumesNote(old, volumesNote{VM: "old-0", Owner: "olga", For: "web-0"}); err != nil {
		t.Fatal(err)
	}
	c.take(t, "one")
	if err := c.m.takeOverVolumes("web-0"); err != nil {
		t.Fatal(err)
	}
	if got := wrong(t, c.cfg.Dir, c.has); got != "" {
		t.Error(got)
	}
	if note, err := readVolumesNote(old); err != nil || note.For != "" || note.VM != "old-0" {
		t.Errorf("the old VM's volumes have the wrong note: %+v, %v", note, err)
	}
}

func TestCheckpointOfAPendingRestoreIsNotDeleted(t *testing.T) {
	c := newChain(t)
	c.take(t, "one")
	if err := c.m.RequestRestore("web-0", "one"); err != nil {
		t.Fatal(err)
	}
	if err := c.m.DropCheckpoint("web-0", "one"); err == nil || !strings.Contains(err.Error(), "next start") {
		t.Errorf("deleted: %v", err)
	}
}

// The host makes them hourly if something has changed, and before a release of another pack.
func TestAutomaticCheckpoints(t *testing.T) {
	r, file := volumeRig(t)
	r.cfg.CheckpointEvery = time.Hour
	r.vm.Pack = "first"
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", func(s Status) bool { return ready(s) && s.HasVolumes })
	c := &chain{rig: r, m: m, file: file, has: map[string]string{}}
	hour := func(n int) []string {
		t.Helper()
		m.Manager.now = func() time.Time { return time.Now().Add(time.Duration(n)*time.Hour + time.Minute) }
		m.takeDueCheckpoints(t.Context())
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
	m.await(t, r, "web-0", "the release", func(s Status) bool { return ready(s) && s.Restart == r.vm.Restart })
	got := names(t, m.Manager, "web-0")
	if len(got) != 3 || !strings.HasPrefix(got[2], "release-") {
		t.Fatalf("after a release: %v", got)
	}
	if got := wrong(t, r.cfg.Dir, map[string]string{got[0]: "first", got[1]: "later", got[2]: "third"}); got != "" {
		t.Error(got)
	}
	c.write(t, "fourth")
	m.Manager.free = func() (uint64, error) { return 0, nil }
	if got := hour(9); len(got) != 0 {
		t.Errorf("checkpoints on a full disk: %v, want none", got)
	}
}

func TestNoAutomaticCheckpointWithoutSpace(t *testing.T) {
	r, file := volumeRig(t)
	r.cfg.CheckpointEvery = time.Hour
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", func(s Status) bool { return ready(s) && s.HasVolumes })
	must(t, os.WriteFile(file, make([]byte, 1<<20), 0o600))
	m.Manager.now = func() time.Time { return time.Now().Add(2 * time.Hour) }
	m.Manager.free = func() (uint64, error) { return 3 << 20, nil }
	m.takeDueCheckpoints(context.Background())
	if got := names(t, m.Manager, "web-0"); len(got) != 0 {
		t.Errorf("checkpoints: %v", got)
	}
	m.Manager.free = func() (uint64, error) { return 8 << 20, nil }
	m.Manager.now = func() time.Time { return time.Now().Add(4 * time.Hour) }
	m.takeDueCheckpoints(context.Background())
	if got := names(t, m.Manager, "web-0"); len(got) != 1 {
		t.Errorf("checkpoints: %v", got)
	}
}

// Kept: all of the last day, one per day for a week, and the newest release checkpoints.
func TestExpiredCheckpoints(t *testing.T) {
	now := time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	var list []Checkpoint
	for at := now.Add(-10 * 24 * time.Hour); !at.After(now); at = at.Add(time.Hour) {
		list = append(list, Checkpoint{VM: "web-0", Auto: AutoPeriodic, Made: at})
	}
	for i := range 7 {
		list = append(list, Checkpoint{VM: "web-0", Auto: AutoRelease, Made: now.Add(time.Duration(i) * time.Minute)})
	}
	list = append(list, Checkpoint{VM: "web-1", Auto: AutoRelease, Made: now})
	gone := expiredCheckpoints(list, now)
	kept := slices.DeleteFunc(slices.Clone(list), func(c Checkpoint) bool { return slices.Contains(gone, c) })
	perDay, releases := map[string]int{}, 0
	for _, c := range kept {
		if c.Auto == AutoRelease {
			releases++
			continue
		}
		perDay[c.Made.Format(time.DateOnly)]++
		if now.Sub(c.Made) > autoDays*24*time.Hour {
			t.Errorf("kept: %v", c.Made)
		}
	}
	if releases != autoReleases+1 {
		t.Errorf("wrong number of release checkpoints kept: %d", releases)
	}
	if perDay["2026-12-24"] != 13 || perDay["2026-12-23"] != 12 || perDay["2026-12-20"] != 1 || perDay["2026-12-18"] != 1 || perDay["2026-12-16"] != 0 {
		t.Errorf("wrong number of checkpoints kept per day: %v", perDay)
	}
}
