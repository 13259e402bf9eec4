package disks

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestVolumeTransferKeepsNewerCheckpoints(t *testing.T) {
	c := newChain(t)
	old := filepath.Join(c.s.dir, volumesDir, "old-0")
	if err := saveVolumesNote(old, volumesNote{VM: "old-0", Owner: "olga", For: "web-0"}); err != nil {
		t.Fatal(err)
	}
	c.take(t, "one")
	if err := c.s.takeOverVolumes(t.Context(), "web-0"); err != nil {
		t.Fatal(err)
	}
	if got := wrong(t, c.s.dir, c.has); got != "" {
		t.Error(got)
	}
	if note, err := readVolumesNote(old); err != nil || note.For != "" || note.VM != "old-0" {
		t.Errorf("the old VM's volumes have the wrong note: %+v, %v", note, err)
	}
}

func TestCheckpointOfAPendingRestoreIsNotDeleted(t *testing.T) {
	c := newChain(t)
	c.take(t, "one")
	if err := c.s.RequestRestore("web-0", "one"); err != nil {
		t.Fatal(err)
	}
	if err := c.s.DropCheckpoint("web-0", "one"); err == nil || !strings.Contains(err.Error(), "next start") {
		t.Errorf("deleted: %v", err)
	}
}

func TestRestoreSurvivesACrashAtEachStep(t *testing.T) {
	for _, moment := range []string{"before anything", "the copy is there", "the present ones are a checkpoint"} {
		s, _ := newTestStore(t, t.TempDir())
		dir := s.VolumesOf("web-0")
		file := func(path string, text string) {
			t.Helper()
			must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)))
		}
		file(filepath.Join(dir, checkpointsDir, "one", DiskFile), "first")
		file(filepath.Join(dir, DiskFile), "later")
		if moment != "before anything" {
			file(filepath.Join(dir, DiskFile+".next"), "fir")
		}
		if moment == "the present ones are a checkpoint" {
			kept := filepath.Join(dir, checkpointsDir, "before-1", DiskFile)
			file(kept, "")
			must(t, os.Rename(filepath.Join(dir, DiskFile), kept))
		}
		if err := s.RequestRestore("web-0", "one"); err != nil {
			t.Fatal(err)
		}
		if _, err := s.PrepareVolumes(t.Context(), Start{ID: "web-0", Owner: "olga", StartID: StartID("1", 1)}); err != nil {
			t.Fatalf("%s: %v", moment, err)
		}
		if got, err := os.ReadFile(filepath.Join(dir, DiskFile)); err != nil || string(got) != "first" {
			t.Errorf("%s: the volumes contain %q, want the restored data: %v", moment, got, err)
		}
		found := false
		for _, name := range names(t, s, "web-0") {
			got, err := os.ReadFile(filepath.Join(dir, checkpointsDir, name, DiskFile))
			found = found || err == nil && string(got) == "later"
		}
		if !found {
			t.Errorf("%s: the data that the restore replaced is in none of the checkpoints %v", moment, names(t, s, "web-0"))
		}
	}
}

func TestVolumesAreRefusedToAnotherOwner(t *testing.T) {
	s, _ := newTestStore(t, t.TempDir())
	if _, err := s.PrepareVolumes(t.Context(), Start{ID: "web-0", Owner: "olga", StartID: StartID("1", 1)}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.PrepareVolumes(t.Context(), Start{ID: "web-0", Owner: "otto", StartID: StartID("1", 1)}); err == nil {
		t.Error("owner otto was given the volumes of owner olga")
	}
}

func TestVolumesExpireAfterTheStateHasForgottenTheirDeletion(t *testing.T) {
	s := newChain(t).s
	for vm, deleted := range map[string]time.Time{"expired-0": s.Now().Add(-AsideRetention), "recent-0": s.Now(), "unknown-0": {}} {
		if err := errors.Join(saveVolumesNote(s.VolumesOf(vm), volumesNote{VM: vm, Owner: "olga", Deleted: deleted}), s.Tidy()); err != nil {
			t.Fatal(err)
		}
		if isKept := exists(s.VolumesOf(vm)); isKept == (vm == "expired-0") {
			t.Errorf("%s is kept: %v", vm, isKept)
		}
	}
}
