package disks

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testtier"
)

const mirrorVM = "web-0"

// member is a node with small disks of one VM, which does not run.
type member struct {
	*Store
	t testing.TB
}

func newMember(t *testing.T) member {
	s, h := newTestStore(t, t.TempDir())
	s.Free = func() (uint64, error) { return 1 << 30, nil }
	h.replicas[mirrorVM] = Replica{ID: mirrorVM, Owner: "olga", Pack: "pack", VolumeBytes: 1, DiskBytes: 1}
	m := member{s, t}
	for p := range partCount {
		must(t, os.MkdirAll(filepath.Dir(s.pathOf(mirrorVM, p)), 0o700))
		must(t, os.WriteFile(s.pathOf(mirrorVM, p), nil, 0o600))
		m.resize(p, 16*blocks.Size+512)
	}
	return m
}

func (m member) resize(p part, size int64) { must(m.t, os.Truncate(m.pathOf(mirrorVM, p), size)) }

// fill gives some blocks the content that belongs to a seed; 0 means zeros.
func (m member) fill(p part, seed byte, numbers ...int64) {
	f, err := os.OpenFile(m.pathOf(mirrorVM, p), os.O_WRONLY, 0)
	must(m.t, err)
	defer f.Close()
	size, _ := diskSizes(f.Name())
	for _, i := range numbers {
		data := make([]byte, max(0, min(blocks.Size, int64(size)-i*blocks.Size)))
		if seed != 0 {
			rand.NewChaCha8([32]byte{seed, byte(i)}).Read(data)
		}
		_, err := f.WriteAt(data, i*blocks.Size)
		must(m.t, err)
	}
}

func (m member) take(name string) {
	must(m.t, m.TakeCheckpointWithDisk(m.t.Context(), mirrorVM, name, "for "+name))
}

func (m member) drop(name string) { must(m.t, m.DropCheckpoint(mirrorVM, name)) }

// contents describes each checkpoint by its note and a hash of its disks.
func (m member) contents() map[string]string {
	m.t.Helper()
	all, err := openCheckpoints(m.VolumesOf(mirrorVM))
	must(m.t, err)
	out := map[string]string{}
	for _, c := range all {
		if c.Dropped {
			continue
		}
		sum := sha256.New()
		for p := range partCount {
			var open openSources
			if c.parts[p].bytes > 0 {
				from, err := open.open(c, all, p)
				must(m.t, err)
				f, err := os.Create(filepath.Join(m.dir, ".content"))
				must(m.t, err)
				var sent bytes.Buffer
				must(m.t, blocks.Send(m.t.Context(), &sent, from, func(int64) error { return nil }))
				must(m.t, blocks.Receive(m.t.Context(), f, &sent, 1<<30, 1<<30))
				_, err = io.Copy(sum, f)
				must(m.t, errors.Join(err, f.Close(), open.close()))
			}
		}
		out[c.Name] = fmt.Sprintf("%d %q %q %d+%d %.6x", c.Made.UnixNano(), c.Why, c.Pack, c.Bytes, c.DiskBytes, sum.Sum(nil))
	}
	return out
}

func (m member) expect(want map[string]string) {
	m.t.Helper()
	if got := m.contents(); !maps.Equal(got, want) {
		m.t.Fatalf("the node has the checkpoints\n%v, want\n%v", got, want)
	}
}

// recorder keeps what one end of a connection writes.
type recorder struct {
	net.Conn
	written bytes.Buffer
}

func (r *recorder) Write(p []byte) (int, error) {
	r.written.Write(p)
	return r.Conn.Write(p)
}

// exchange runs the mirror, and returns what the holder has sent.
func exchange(holder, standby member, speed int64) (sent []byte, holderErr, standbyErr error) {
	a, b := net.Pipe()
	done, conn := make(chan error), &recorder{Conn: a}
	go func() {
		defer close(done)
		defer b.Close()
		standbyErr = standby.ReceiveCheckpoints(context.Background(), mirrorVM, b)
	}()
	holderErr = holder.SendCheckpoints(context.Background(), mirrorVM, conn, speed)
	a.Close()
	<-done
	return conn.written.Bytes(), holderErr, standbyErr
}

// mirrorTo returns the number of whole blocks that the holder has sent.
func (m member) mirrorTo(standby member) int {
	m.t.Helper()
	sent, err, standbyErr := exchange(m, standby, 0)
	must(m.t, errors.Join(err, standbyErr))
	standby.expect(m.contents())
	return len(sent) / blocks.Size
}

func TestMirrorSendsOnlyBlocksThatTheStandbyLacks(t *testing.T) {
	t.Parallel()
	holder, standby := newMember(t), newMember(t)
	expectSent := func(what string, want int) {
		t.Helper()
		if got := holder.mirrorTo(standby); got != want {
			t.Errorf("%s: %d blocks were sent, want %d", what, got, want)
		}
	}
	holder.fill(volumesPart, 1, 0, 1, 2, 3, 4, 5)
	holder.fill(volumesPart, 0, 6, 7)
	holder.fill(diskPart, 2, 0)
	standby.fill(volumesPart, 1, 4, 5)
	holder.take("a")
	expectSent("the first checkpoint, partly in the standby's disk", 5)
	expectSent("nothing new", 0)
	holder.fill(volumesPart, 3, 1)
	holder.fill(volumesPart, 0, 2)
	holder.take("b")
	expectSent("one changed block", 1)
	holder.drop("a")
	expectSent("a merge", 0)
	holder.fill(volumesPart, 4, 9)
	holder.take("c")
	holder.drop("b")
	expectSent("a merge of everything that the standby has", 1)
}

func TestMirrorKeepsCheckpointsThatANewHolderNeverHad(t *testing.T) {
	t.Parallel()
	old, next, third := newMember(t), newMember(t), newMember(t)
	for i, name := range []string{"deleted", "shared"} {
		old.fill(volumesPart, byte(i+1), 0)
		old.take(name)
	}
	old.mirrorTo(third)
	old.mirrorTo(next)
	old.drop("deleted")
	old.mirrorTo(next)
	old.fill(volumesPart, 3, 1)
	old.take("late")
	old.take("twin")
	next.take("twin")
	next.drop("shared")

	next.mirrorTo(old)
	next.mirrorTo(third)
	got := slices.Sorted(maps.Keys(third.contents()))
	if len(got) != 3 || got[0] != "late" || got[1] != "twin" || !strings.HasPrefix(got[2], "twin-") {
		t.Errorf("the checkpoints are %q, want late, twin and the renamed twin", got)
	}
}

func TestOrdinaryDisksAreSavedBeforeTheyBecomeAStandbys(t *testing.T) {
	t.Parallel()
	node := newMember(t)
	node.fill(volumesPart, 9, 3)
	want, err := os.ReadFile(node.pathOf(mirrorVM, volumesPart))
	upload := filepath.Join(node.VolumesOf(mirrorVM), uploadPrefix+"late")
	must(t, errors.Join(err, os.WriteFile(upload, nil, 0o600)))
	must(t, errors.Join(node.SaveCopy(t.Context(), mirrorVM, disklog.Files{}, "a reason"), node.BecomeStandby(t.Context(), mirrorVM, "olga")))
	node.fill(volumesPart, 7, 3)
	must(t, node.SaveCopy(t.Context(), mirrorVM, disklog.Files{}, "a copy that never arrived"))
	list, out := names(t, node.Store, mirrorVM), filepath.Join(t.TempDir(), "out")
	if len(list) != 1 {
		t.Fatalf("the node has the checkpoints %q", list)
	}
	must(t, WriteCheckpoint(out, node.VolumesOf(mirrorVM), list[0]))
	if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the checkpoint lacks the earlier volumes (%v)", err)
	}
	if exists(upload) {
		t.Error("an upload stays, and could replace the data when the replica returns")
	}
}

func TestSavedCopyTravelsToTheHolderAndIsThenOrdinary(t *testing.T) {
	t.Parallel()
	holder, standby := newMember(t), newMember(t)
	holder.take("a")
	holder.mirrorTo(standby)
	standby.fill(volumesPart, 9, 3)
	files, err := standby.CopyFiles(t.Context(), mirrorVM, "olga")
	must(t, err)
	files.Label = []byte(`{"vm":{"pack":"its pack"}}`)
	c, err := disklog.Create(files, 1, 1, true)
	must(t, err)
	must(t, errors.Join(c.Close(), standby.BecomeStandby(t.Context(), mirrorVM, "olga")))
	files, err = standby.CopyFiles(t.Context(), mirrorVM, "olga")
	must(t, err)
	before, err := holder.CheckpointsStamp(mirrorVM)
	must(t, err)
	for range 2 { // a repetition saves nothing more
		must(t, standby.SaveCopy(t.Context(), mirrorVM, files, "a reason"))
	}
	holder.mirrorTo(standby)
	list := names(t, holder.Store, mirrorVM)
	if after, err := holder.CheckpointsStamp(mirrorVM); err != nil || after == before || len(list) != 2 {
		t.Fatalf("the holder has %q, and the stamp %s after %s (%v)", list, after, before, err)
	}
	if saved := holder.contents()[list[1]]; !strings.Contains(saved, `"a reason" "its pack" 1049088+1049088`) {
		t.Errorf("the checkpoint is %s, want both disks with their pack", saved)
	}
	out := filepath.Join(t.TempDir(), "out")
	must(t, WriteCheckpoint(out, holder.VolumesOf(mirrorVM), list[1]))
	got, err := os.ReadFile(out)
	want, wantErr := os.ReadFile(standby.pathOf(mirrorVM, volumesPart))
	must(t, errors.Join(err, wantErr))
	if !bytes.Equal(got, want) {
		t.Error("the holder's checkpoint differs from the standby's volumes")
	}
	holder.drop(list[1])
	holder.mirrorTo(standby)
	if list := names(t, standby.Store, mirrorVM); len(list) != 1 {
		t.Errorf("the standby still has %q", list)
	}
}

func TestMirroredCheckpointsKeepTheirContentThroughAnyHistory(t *testing.T) {
	testtier.NeedSlow(t)
	t.Parallel()
	mirrorAtRandom(t, 0, 1)
}

func TestMirroredCheckpointsKeepTheirContentInManyRuns(t *testing.T) {
	testtier.NeedMany(t)
	t.Parallel()
	mirrorAtRandom(t, 1, 30)
}

func mirrorAtRandom(t *testing.T, first, end uint64) {
	for seed := first; seed < end; seed++ {
		r := rand.New(rand.NewPCG(seed, 0))
		nodes, want := []member{newMember(t), newMember(t), newMember(t)}, map[string]string{}
		for step := range 24 {
			h := nodes[0]
			h.fill(part(r.IntN(2)), byte(r.IntN(4)), r.Int64N(20), r.Int64N(20), 16)
			switch list, name := names(t, h.Store, mirrorVM), fmt.Sprint("c", step); r.IntN(8) {
			case 0, 1, 2:
				h.take(name)
				want[name] = h.contents()[name]
			case 3:
				if len(list) > 0 {
					name = list[r.IntN(len(list))]
					h.drop(name)
					delete(want, name)
					h.mirrorTo(nodes[1])
					h.mirrorTo(nodes[2])
				}
			case 4:
				size, _ := diskSizes(h.pathOf(mirrorVM, volumesPart))
				h.resize(volumesPart, int64(size)+blocks.Size+512)
				h.resize(diskPart, (8+8*r.Int64N(2))*blocks.Size)
			case 5:
				nodes = append(nodes[1:], h)
			default:
				h.mirrorTo(nodes[1+r.IntN(2)])
			}
		}
		for _, i := range []int{1, 2, 1} {
			nodes[0].mirrorTo(nodes[i])
		}
		nodes[0].expect(want)
	}
}

func TestCrashAtAnyStepOfTheMirrorLeavesWholeCheckpoints(t *testing.T) {
	holder, standby := newMember(t), newMember(t)
	holder.fill(volumesPart, 1, 0, 1, 2)
	holder.take("a")
	holder.mirrorTo(standby)
	valid := holder.contents()
	holder.fill(volumesPart, 2, 1, 3)
	holder.take("b")
	holder.drop("a")
	maps.Copy(valid, holder.contents())
	var crashed []member
	durable.CrashPoint = func(string) {
		s, _ := newTestStore(t, t.TempDir())
		copySparse(t, s.dir, standby.dir)
		crashed = append(crashed, member{s, t})
	}
	_, err, standbyErr := exchange(holder, standby, 0)
	durable.CrashPoint = func(string) {}
	must(t, errors.Join(err, standbyErr))
	if len(crashed) < 4 {
		t.Fatalf("the mirror had only %d steps", len(crashed))
	}
	for i, m := range crashed {
		must(t, m.RemovePartialCopies())
		for name, content := range m.contents() {
			if content != valid[name] {
				t.Errorf("after a crash at step %d, checkpoint %s is damaged", i, name)
			}
		}
		holder.mirrorTo(m)
	}
}

func TestFullStandbyRefusesACheckpointAndStillDeletes(t *testing.T) {
	t.Parallel()
	holder, standby := newMember(t), newMember(t)
	holder.take("old")
	holder.mirrorTo(standby)
	holder.drop("old")
	holder.fill(volumesPart, 1, 0, 1, 2, 3, 4, 5)
	holder.take("new")
	standby.Free = func() (uint64, error) { return 8 * blocks.Size, nil }
	if _, err, _ := exchange(holder, standby, 0); err == nil || !strings.Contains(err.Error(), "has to spare") {
		t.Errorf("the holder learns: %v", err)
	}
	if left, err := os.ReadDir(filepath.Join(standby.VolumesOf(mirrorVM), checkpointsDir)); err != nil || len(left) != 1 || left[0].Name() != knownFile {
		t.Errorf("the standby keeps %v (%v)", left, err)
	}
}

func TestMirrorKeepsItsSpeed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		holder, standby := newMember(t), newMember(t)
		holder.fill(volumesPart, 1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
		holder.take("a")
		began := time.Now()
		_, err, standbyErr := exchange(holder, standby, blocks.Size)
		must(t, errors.Join(err, standbyErr))
		if time.Since(began).Round(time.Second) != 10*time.Second {
			t.Errorf("11 blocks took %v at one block a second", time.Since(began))
		}
	})
}

// FuzzMirror gives a standby the messages of a holder. No message may damage its own checkpoint.
func FuzzMirror(f *testing.F) {
	f.Fuzz(func(t *testing.T, messages []byte) {
		standby := newMember(t)
		standby.Free = func() (uint64, error) { return 64 * blocks.Size, nil }
		standby.fill(volumesPart, 1, 0)
		standby.take("own")
		want := standby.contents()["own"]
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		err := standby.ReceiveCheckpoints(ctx, mirrorVM, struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(messages), io.Discard})
		list, listErr := standby.Checkpoints(mirrorVM)
		must(t, listErr)
		for _, c := range list {
			if !strings.HasPrefix(c.Name, "own") {
				standby.drop(c.Name)
			}
		}
		if !slices.Contains(slices.Collect(maps.Values(standby.contents())), want) {
			t.Errorf("the standby has lost its checkpoint; the mirror returned %v", err)
		}
	})
}
