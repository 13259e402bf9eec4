package disks

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
)

// damages change the checkpoint two of three, each of which has changed block 1 and a block of its own.
var damages = map[string]struct {
	apply   func(dir string) error
	damaged []string
}{
	"cut off":          {func(dir string) error { return os.Truncate(filepath.Join(dir, changesFile), 100_000) }, []string{"three", "two"}},
	"disk cut off":     {func(dir string) error { return os.Truncate(filepath.Join(dir, changesFiles[diskPart]), 0) }, []string{"three", "two"}},
	"note cut off":     {func(dir string) error { return os.Truncate(filepath.Join(dir, checkpointFile), 20) }, []string{"three", "two"}},
	"note deleted":     {func(dir string) error { return os.Remove(filepath.Join(dir, checkpointFile)) }, []string{"three", "two"}},
	"files deleted":    {func(dir string) error { return removeFiles(dir, changesFiles) }, []string{"three", "two"}},
	"one file deleted": {func(dir string) error { return os.Remove(filepath.Join(dir, changesFile)) }, []string{"three", "two"}},
	"shared block":     {func(dir string) error { return rot(dir, 3) }, []string{"three", "two"}},
	"own block":        {func(dir string) error { return rot(dir, 1) }, []string{"two"}},
}

func rot(dir string, block int) error {
	f, err := os.OpenFile(filepath.Join(dir, changesFile), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte("rot"), place(block))
	return errors.Join(err, f.Close())
}

func (m member) takeThree() {
	for n, name := range []string{"one", "two", "three"} {
		m.fill(volumesPart, byte(n+1), 1, int64(n+2))
		m.take(name)
	}
}

// damage applies one of damages, and has the node notice it.
func (m member) damage(kind string) {
	m.t.Helper()
	must(m.t, damages[kind].apply(filepath.Join(m.VolumesOf(mirrorVM), checkpointsDir, "two")))
	if err := m.VerifyCheckpoint(m.t.Context(), mirrorVM, "two"); !errors.Is(err, blocks.ErrDamaged) {
		m.t.Fatalf("verifying gives %v", err)
	}
	list, err := m.Checkpoints(mirrorVM)
	must(m.t, err)
	var damaged []string
	for _, c := range list {
		if c.Damaged {
			damaged = append(damaged, c.Name)
		}
	}
	slices.Sort(damaged)
	if len(list) != 3 || !slices.Equal(damaged, damages[kind].damaged) {
		m.t.Fatalf("of %d checkpoints, %v are damaged", len(list), damaged)
	}
}

func TestADamagedCheckpointBlocksNoOther(t *testing.T) {
	for kind, d := range damages {
		t.Run(kind, func(t *testing.T) {
			m := newMember(t)
			m.takeThree()
			m.damage(kind)
			m.take("four")
			for _, name := range []string{"one", "two", "three", "four"} {
				if err := m.RequestRestoreWithDisk(mirrorVM, name, DiskTarget{Incarnation: "1"}); errors.Is(err, blocks.ErrDamaged) != slices.Contains(d.damaged, name) {
					t.Errorf("restoring %s gives %v", name, err)
				}
				must(t, m.RequestRestore(mirrorVM, ""))
			}
			for _, name := range slices.Backward(d.damaged) {
				m.drop(name)
			}
			for name := range m.contents() {
				must(t, m.VerifyCheckpoint(t.Context(), mirrorVM, name))
			}
			restored := filepath.Join(t.TempDir(), "disk")
			must(t, WriteCheckpoint(restored, m.VolumesOf(mirrorVM), "four"))
			got, err := os.ReadFile(restored)
			want, wantErr := os.ReadFile(m.pathOf(mirrorVM, volumesPart))
			must(t, errors.Join(err, wantErr))
			if !slices.Equal(got, want) {
				t.Error("the checkpoint after the damage has other content than the volumes")
			}
		})
	}
}

func TestTheMirrorRepairsADamagedCheckpoint(t *testing.T) {
	for kind := range damages {
		for _, on := range []string{"holder", "standby"} {
			t.Run(kind+" on the "+on, func(t *testing.T) {
				holder, standby := newMember(t), newMember(t)
				holder.takeThree()
				holder.mirrorTo(standby)
				want := holder.contents()
				before, err := holder.CheckpointsStamp(mirrorVM)
				must(t, err)
				map[string]member{"holder": holder, "standby": standby}[on].damage(kind)
				if after, err := holder.CheckpointsStamp(mirrorVM); err != nil || on == "holder" && after == before {
					t.Errorf("the stamp has not changed: %v", err)
				}
				for range 2 { // the second exchange must delete nothing
					holder.mirrorTo(standby)
					holder.expect(want)
				}
			})
		}
	}
}

func TestADeletedDamagedCheckpointDoesNotReturn(t *testing.T) {
	holder, standby := newMember(t), newMember(t)
	holder.takeThree()
	holder.mirrorTo(standby)
	want := holder.contents()
	holder.damage("cut off")
	holder.drop("two")
	delete(want, "two")
	holder.mirrorTo(standby)
	holder.expect(want)
}

func TestTheMirrorRepairsTheWholeDiskThatARestoreHasKept(t *testing.T) {
	for kind, damage := range map[string]func(path string) error{
		"cut off": func(path string) error { return os.Truncate(path, blocks.Size) },
		"empty":   func(path string) error { return os.Truncate(path, 0) },
		"deleted": os.Remove,
	} {
		for _, on := range []string{"holder", "standby"} {
			t.Run(kind+" on the "+on, func(t *testing.T) {
				holder, standby := newMember(t), newMember(t)
				holder.takeThree()
				must(t, holder.restoreCheckpoint(t.Context(), mirrorVM, restoreRequest{ReturnTo: "one"}))
				holder.mirrorTo(standby)
				want, m := holder.contents(), map[string]member{"holder": holder, "standby": standby}[on]
				kept, err := filepath.Glob(filepath.Join(m.VolumesOf(mirrorVM), checkpointsDir, beforePrefix+"*", "*[ws]")) // raw or changes
				if err != nil || len(kept) != 1 {
					t.Fatalf("the restore has kept %v: %v", kept, err)
				}
				must(t, damage(kept[0]))
				if err := m.RequestRestore(mirrorVM, filepath.Base(filepath.Dir(kept[0]))); !errors.Is(err, blocks.ErrDamaged) {
					t.Errorf("restoring it gives %v", err)
				}
				holder.mirrorTo(standby)
				holder.expect(want)
			})
		}
	}
}

func TestADamagedListOfKnownCheckpointsStopsNoMirror(t *testing.T) {
	holder, standby := newMember(t), newMember(t)
	holder.takeThree()
	holder.mirrorTo(standby)
	must(t, os.Truncate(filepath.Join(holder.VolumesOf(mirrorVM), checkpointsDir, knownFile), 5))
	holder.take("four")
	holder.mirrorTo(standby)
	standby.expect(holder.contents())
}
