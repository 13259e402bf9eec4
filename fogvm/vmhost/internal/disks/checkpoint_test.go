package disks

import (
	"bytes"
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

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
	durable.CrashPoint = func(what string) {
		if during != "" {
			dir := t.TempDir()
			copySparse(t, dir, c.s.dir)
			shots = append(shots, shot{during + ": " + what, dir, maps.Clone(c.has)})
		}
	}
	t.Cleanup(func() { durable.CrashPoint = func(string) {} })
	for _, name := range []string{"one", "two", "three", "four"} {
		during = "take " + name
		c.take(t, name)
	}
	list, err := c.s.Checkpoints("web-0")
	if err != nil || len(list) != 4 || list[3].Used > 4*blocks.Size {
		t.Errorf("%+v, %v", list, err)
	}
	for _, name := range []string{"two", "one", "four"} {
		during = "delete " + name
		delete(c.has, name)
		if err := c.s.DropCheckpoint("web-0", name); err != nil {
			t.Fatal(err)
		}
		if got := wrong(t, c.s.dir, c.has); got != "" {
			t.Errorf("without %s: %s", name, got)
		}
	}
	during = "take five"
	c.take(t, "five")
	during = ""
	if got := names(t, c.s, "web-0"); !slices.Equal(got, []string{"three", "five"}) {
		t.Errorf("checkpoints: %v", got)
	}
	if len(shots) < 15 {
		t.Errorf("only %d moments", len(shots))
	}
	for _, s := range shots {
		if got := wrong(t, s.dir, s.want); got != "" {
			t.Errorf("ended after %s: %s", s.what, got)
		}
		again, _ := newTestStore(t, s.dir)
		if err := again.compactCheckpoints(VolumeDir(filepath.Join(s.dir, "web-0"))); err != nil {
			t.Errorf("ended after %s: %v", s.what, err)
		}
		if got := wrong(t, s.dir, s.want); got != "" {
			t.Errorf("after a crash at %s and a new compaction: %s", s.what, got)
		}
	}
}

// This also works for a stopped VM.
func TestSendAndReceiveCheckpoint(t *testing.T) {
	c := newChain(t)
	c.take(t, "one")
	c.write(t, "later")
	c.host.change("web-0", func(r *Replica) { r.Running, r.VM = false, nil })
	if err := c.s.TakeCheckpoint(t.Context(), "web-0", "two", "of a machine that is stopped"); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"one": "one", "two": "later"}
	for name, word := range map[string]string{"one": "one", "two": "later"} {
		var b bytes.Buffer
		if err := c.s.SendCheckpoint(t.Context(), "web-0", name, &b, func(int64) error { return nil }); err != nil {
			t.Fatal(err)
		}
		if err := c.s.ReceiveCheckpoint(t.Context(), "web-0", "back-"+name, "", &b); err != nil {
			t.Fatal(err)
		}
		want["back-"+name] = word
	}
	if got := wrong(t, c.s.dir, want); got != "" {
		t.Error(got)
	}
	if err := c.s.ReceiveCheckpoint(t.Context(), "web-0", "cut", "", strings.NewReader("fogdisk1")); err == nil {
		t.Error("a truncated disk was accepted as a checkpoint")
	}
	if got := names(t, c.s, "web-0"); len(got) != 4 {
		t.Errorf("checkpoints: %v", got)
	}
}

// Otherwise a rollback would take an older checkpoint for the end of the release.
func TestEachReleaseEndsWithOneCheckpointOfItsOwn(t *testing.T) {
	c := newChain(t)
	endRelease := func(pack string, want ...string) {
		t.Helper()
		c.host.change("web-0", func(r *Replica) { r.Pack = pack })
		c.s.CheckpointBeforeRelease(t.Context(), "web-0", time.Second, false)
		list, err := c.s.Checkpoints("web-0")
		must(t, err)
		var got []string
		for _, saved := range list {
			if saved.Auto == AutoRelease {
				got, c.has[saved.Name] = append(got, saved.Pack), "mine"
			}
		}
		if fault := wrong(t, c.s.dir, c.has); !slices.Equal(got, want) || fault != "" {
			t.Fatalf("the releases %v have a checkpoint, want %v; %s", got, want, fault)
		}
	}
	c.take(t, "mine")
	endRelease("v1", "v1") // although nothing has changed
	endRelease("v1", "v1") // a second try
	endRelease("v2", "v1", "v2")
	must(t, c.s.RequestRestore("web-0", "mine"))
	endRelease("v3", "v1", "v2", "v3") // a rollback of the volumes can be rolled back too
}

func TestNoAutomaticCheckpointWithoutSpace(t *testing.T) {
	s, h := newTestStore(t, t.TempDir())
	file := h.run(t, s, "web-0")
	must(t, os.WriteFile(file, make([]byte, 1<<20), 0o600))
	s.Now = func() time.Time { return time.Now().Add(2 * time.Hour) }
	s.Free = func() (uint64, error) { return 3 << 20, nil }
	s.TakeDueCheckpoints(context.Background())
	if got := names(t, s, "web-0"); len(got) != 0 {
		t.Errorf("checkpoints: %v", got)
	}
	s.Free = func() (uint64, error) { return 8 << 20, nil }
	s.Now = func() time.Time { return time.Now().Add(4 * time.Hour) }
	s.TakeDueCheckpoints(context.Background())
	if got := names(t, s, "web-0"); len(got) != 1 {
		t.Errorf("checkpoints: %v", got)
	}
}

func TestFurtherTriesKeepTheCheckpointFromBeforeTheFirst(t *testing.T) {
	now := time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		packs string // that have left a checkpoint, a minute apart; "." is a pause of a day
		want  string // the checkpoints that stay
	}{
		"three tries of one release":         {"AbAbAb", "AbAbAb"},
		"five tries":                         {"AbAbAbAbAb", "Ab---bAbAb"},
		"tries of different releases":        {"AbAcAdAe", "A--cAdAe"},
		"after releases that have served":    {"XYAbAcAdAe", "--A--cAdAe"},
		"a day after an earlier failure":     {"Ab.AcAdAeAf", "A-.A--dAeAf"},
		"the series is more than a week ago": {"AbAbAbAb........", "---bAbAb........"},
		"five other releases have served":    {"AbAbAVWXYZ", "-----VWXYZ"},
	} {
		var list []Checkpoint
		at, got := now, []byte(c.packs)
		for n, pack := range c.packs {
			if pack == '.' {
				at = at.Add(24 * time.Hour)
				continue
			}
			at = at.Add(time.Minute)
			list = append(list, Checkpoint{VM: "web-0", Name: c.packs[:n], Auto: AutoRelease, Pack: string(pack), Made: at})
		}
		for _, gone := range expiredCheckpoints(list, at) {
			got[len(gone.Name)] = '-'
		}
		if string(got) != c.want {
			t.Errorf("%s: %s stay, want %s", name, got, c.want)
		}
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
