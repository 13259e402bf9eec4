package disks

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// server is the stopped VM web-0, with a disk and perhaps volumes of a few blocks.
type server struct {
	t      *testing.T
	s      *Store
	host   *testHost
	starts uint64
}

// content has one byte for each block of each part. A part that is missing is "".
type content [partCount]string

var onDisk1 = DiskTarget{Incarnation: "1", Pack: "p"}

func newServer(t *testing.T, c content) *server {
	s, h := newTestStore(t, t.TempDir())
	v := &server{t: t, s: s, host: h}
	v.define("1")
	v.write(c)
	h.change("web-0", func(r *Replica) {
		*r = Replica{ID: "web-0", Owner: "olga", Pack: "p", DiskBytes: testDiskBytes, VolumeBytes: uint64(len(c[volumesPart])) * blocks.Size}
	})
	return v
}

func (v *server) define(incarnation string) {
	var spec definition
	spec.VM.ID, spec.VM.Incarnation, spec.VM.Pack = "web-0", incarnation, "p"
	run := filepath.Join(v.s.dir, "web-0")
	must(v.t, errors.Join(os.MkdirAll(run, 0o700), durable.SaveJSON(filepath.Join(run, DefinitionFile), spec)))
}

// write replaces the parts. A dot is a hole.
func (v *server) write(c content) {
	for p, text := range c {
		if text == "" {
			continue
		}
		path := v.s.pathOf("web-0", part(p))
		must(v.t, os.MkdirAll(filepath.Dir(path), 0o700))
		f, err := os.Create(path)
		must(v.t, err)
		for i := range text {
			if text[i] != '.' {
				_, err := f.WriteAt([]byte{text[i]}, place(i))
				must(v.t, err)
			}
		}
		must(v.t, errors.Join(f.Truncate(place(len(text))), f.Close()))
	}
}

func (v *server) read() (c content) {
	for p := range partCount {
		data, err := os.ReadFile(v.s.pathOf("web-0", p))
		if !errors.Is(err, os.ErrNotExist) {
			must(v.t, err)
		}
		for block := range slices.Chunk(data, blocks.Size) {
			c[p] += string(max(block[0], '.'))
		}
	}
	return c
}

func (v *server) start(pack string) (err error) {
	v.starts++
	vm := Start{ID: "web-0", Owner: "olga", Incarnation: "1", Pack: pack, StartID: StartID("1", v.starts)}
	if r, _ := v.host.FindReplica("web-0"); r.VolumeBytes == 0 {
		return v.s.PrepareDisk(v.t.Context(), vm)
	}
	_, err = v.s.PrepareVolumes(v.t.Context(), vm)
	return err
}

func (v *server) restore(name string, to DiskTarget) {
	v.t.Helper()
	must(v.t, errors.Join(v.s.RequestRestoreWithDisk("web-0", name, to), v.start("p")))
}

// withoutSyncs makes a test of many steps quick.
func withoutSyncs(t *testing.T) {
	sync := durable.SyncFile
	durable.SyncFile = func(*os.File) error { return nil }
	t.Cleanup(func() { durable.SyncFile = sync })
}

// Checkpoints with and without the disk alternate, and releases bring disks of other sizes. Each
// checkpoint keeps its content, and each restore saves what it replaces.
func TestCheckpointsOfDiskAndVolumesKeepTheirContent(t *testing.T) {
	testtier.NeedSlow(t)
	withoutSyncs(t)
	rapid.Check(t, func(rt *rapid.T) {
		volumes := rapid.SampledFrom([]string{"", "[ab.]{3}"}).Draw(rt, "volumes")
		draw := func() content {
			return content{rapid.StringMatching(volumes).Draw(rt, "volumes"), rapid.StringMatching("[ab.]{2,3}").Draw(rt, "disk")}
		}
		v, saved := newServer(t, draw()), map[string]content{}
		restore := func(name string) {
			before, want, to := v.read(), saved[name], onDisk1
			if want[diskPart] == "" {
				want[diskPart], before[diskPart], to = before[diskPart], "", DiskTarget{}
			}
			v.restore(name, to)
			if v.read() != want {
				rt.Fatalf("checkpoint %s gives %q, want %q", name, v.read(), want)
			}
			for _, name := range names(t, v.s, "web-0") {
				if _, known := saved[name]; !known {
					saved[name] = before
				}
			}
		}
		for step := range 7 {
			v.write(draw())
			name, c := fmt.Sprint("c", step), v.read()
			switch action := rapid.IntRange(0, 4).Draw(rt, "action"); {
			case action == 0 && volumes != "":
				must(t, v.s.TakeCheckpoint(t.Context(), "web-0", name, ""))
				saved[name] = content{volumesPart: c[volumesPart]}
			case action < 3 || len(saved) == 0:
				must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", name, ""))
				saved[name] = c
			case action == 3:
				name = rapid.SampledFrom(slices.Sorted(maps.Keys(saved))).Draw(rt, "deleted")
				must(t, v.s.DropCheckpoint("web-0", name))
				delete(saved, name)
			default:
				restore(rapid.SampledFrom(slices.Sorted(maps.Keys(saved))).Draw(rt, "restored"))
			}
		}
		for _, name := range slices.Sorted(maps.Keys(saved)) {
			restore(name)
		}
	})
}

func TestDeletedDataEntersNoCopy(t *testing.T) {
	full, trimmed := strings.Repeat("x", 100), "x"+strings.Repeat(".", 99)
	v := newServer(t, content{full, full})
	must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", "full", ""))
	v.write(content{trimmed, trimmed})
	must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", "trimmed", ""))
	var sent bytes.Buffer
	must(t, v.s.SendCheckpointWithDisk(t.Context(), "web-0", "trimmed", &sent, func(int64, int64) error { return nil }))
	if want := 2 * blocks.TransferSize(1); int64(sent.Len()) != want {
		t.Errorf("the transfer has %d bytes, want %d", sent.Len(), want)
	}
}

// A crash at any step of a restore loses nothing, and the next start has both parts of the copy.
func TestRestoreOfDiskAndVolumesSurvivesACrashAtEachStep(t *testing.T) {
	for _, from := range []string{"checkpoint", "upload", "upload for a disk that is not there yet"} {
		old, later := content{"ab", "cd"}, content{"ef", "gh"}
		v := newServer(t, old)
		must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", "one", ""))
		var sent bytes.Buffer
		must(t, v.s.SendCheckpointWithDisk(t.Context(), "web-0", "one", &sent, func(int64, int64) error { return nil }))
		v.write(later)
		finish := func(v *server) {
			if from != "checkpoint" {
				must(t, v.s.ApplyRestore(t.Context(), "web-0", "wanted"))
				_, _, err := v.s.BringBack("web-0", "1")
				must(t, err)
			}
			must(t, v.start("p"))
		}
		if from == "checkpoint" {
			must(t, v.s.RequestRestoreWithDisk("web-0", "one", onDisk1))
		} else {
			must(t, v.s.ReceiveRestoreWithDisk(t.Context(), "web-0", "wanted", onDisk1, testDiskBytes, testDiskBytes, &sent))
		}
		if strings.HasSuffix(from, "yet") {
			must(t, os.RemoveAll(filepath.Join(v.s.dir, "web-0")))
			later[diskPart] = ""
		}
		shots := crashShots(t, v.s, func() { finish(v) })
		if len(shots) < 4 {
			t.Errorf("%s: only %d moments", from, len(shots))
		}
		for what, dir := range shots {
			again := &server{t: t}
			again.s, again.host = newTestStore(t, dir)
			again.host.replicas = v.host.replicas
			must(t, again.s.RemovePartialCopies())
			finish(again)
			if again.read() != old {
				t.Errorf("%s, crash at %s: the VM has %q, want %q", from, what, again.read(), old)
			}
			for p, text := range later {
				files, err := filepath.Glob(filepath.Join(again.s.VolumesOf("web-0"), checkpointsDir, beforePrefix+"*", wholeFiles[p]))
				must(t, err)
				if text != "" && !slices.ContainsFunc(files, func(path string) bool {
					data, err := os.ReadFile(path)
					return err == nil && data[0] == text[0]
				}) {
					t.Errorf("%s, crash at %s: no checkpoint has the replaced %q", from, what, text)
				}
			}
		}
	}
}

// crashShots returns copies of a Store's folder at each crash point of do.
func crashShots(t *testing.T, s *Store, do func()) map[string]string {
	shots := map[string]string{}
	durable.CrashPoint = func(what string) {
		dir := t.TempDir()
		copySparse(t, dir, s.dir)
		shots[fmt.Sprint(len(shots), " ", what)] = dir
	}
	defer func() { durable.CrashPoint = func(string) {} }()
	do()
	return shots
}

func TestDiskIsNotRestoredUnderAnotherPack(t *testing.T) {
	v := newServer(t, content{"ab", "cd"})
	must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", "one", ""))
	later := content{"ef", "gh"}
	v.write(later)
	must(t, errors.Join(v.s.RequestRestoreWithDisk("web-0", "one", onDisk1), v.start("a release"), v.start("p")))
	if v.read() != later {
		t.Errorf("the VM has %q, want %q", v.read(), later)
	}
}

// They are no volumes that a restore could bring back, and go with their instance as its disk does.
func TestCheckpointsOfAVMWithoutVolumes(t *testing.T) {
	v := newServer(t, content{diskPart: "ab"})
	must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", "one", ""))
	if err := v.s.RequestRestore("web-0", "one"); err == nil {
		t.Error("a request for the volumes alone can restore nothing of this checkpoint, and was not refused")
	}
	delete(v.host.replicas, "web-0")
	must(t, errors.Join(v.s.MarkVolumesLeft("web-0"), v.s.Tidy()))
	if packs, err := v.s.CheckpointPacks(); err != nil || !slices.Equal(packs, []string{"p"}) {
		t.Errorf("the checkpoints need the packs %v: %v", packs, err)
	}
	v.host.deleted["web-0"] = true
	must(t, v.s.Tidy())
	if exists(v.s.VolumesOf("web-0")) {
		t.Error("the checkpoints have outlived their instance")
	}
}

func TestOutdatedDiskKeepsItsDataUnderANewName(t *testing.T) {
	want := content{diskPart: "ab"}
	v := newServer(t, want)
	must(t, v.s.SetAside("web-0", "1", "olga", "it left"))
	shots := crashShots(t, v.s, func() { must(t, v.s.RenameOutdated(func(AsideDisk) bool { return true })) })
	shots["the end"] = v.s.dir
	for what, dir := range shots {
		v.s, _ = newTestStore(t, dir)
		if found, _, err := v.s.BringBack("web-0", "1"); found || err != nil {
			t.Fatalf("after %s, the disk comes back under its old name: %v, %v", what, found, err)
		}
		found, _, err := v.s.BringBack("web-0", v.s.AsideDisks()[0].Incarnation)
		if !found || err != nil || v.read() != want {
			t.Errorf("after %s, its new name gives %q: %v", what, v.read(), err)
		}
	}
}

func TestAnUploadAgesByTheNodesClockAndNotTheFileSystems(t *testing.T) {
	v := newServer(t, content{"ab", "cd"})
	must(t, v.s.TakeCheckpointWithDisk(t.Context(), "web-0", "one", ""))
	var sent bytes.Buffer
	must(t, v.s.SendCheckpointWithDisk(t.Context(), "web-0", "one", &sent, func(int64, int64) error { return nil }))
	now := time.Now().Add(2 * uploadExpiry)
	v.s.Now = func() time.Time { return now }
	must(t, v.s.ReceiveRestoreWithDisk(t.Context(), "web-0", "unsigned", onDisk1, testDiskBytes, testDiskBytes, &sent))
	for _, want := range []bool{true, false} {
		must(t, v.s.expireUploads("web-0", uploadExpiry))
		if has, err := v.s.HasRestoreData("web-0", "unsigned"); err != nil || has != want {
			t.Errorf("the node has the upload: %t, want %t: %v", has, want, err)
		}
		now = now.Add(uploadExpiry)
	}
}
