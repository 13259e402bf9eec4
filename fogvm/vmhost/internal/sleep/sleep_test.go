package sleep

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func enter(t *testing.T, g *Gate, use Use) (leave func()) {
	leave, err := g.Enter(t.Context(), use, "a test")
	if err != nil {
		t.Error(err)
		return func() {}
	}
	return leave
}

func TestWhenAVMSleeps(t *testing.T) {
	busyFor := func(use Use, d time.Duration) func(*testing.T, *Gate) {
		return func(t *testing.T, g *Gate) { time.AfterFunc(d, enter(t, g, use)) }
	}
	paused := func(first func(*testing.T, *Gate)) func(*testing.T, *Gate) {
		return func(t *testing.T, g *Gate) { first(t, g); g.SetRule(Rule{Paused: true}) }
	}
	for name, c := range map[string]struct {
		do   func(*testing.T, *Gate)
		want time.Duration
	}{
		"nothing happens":           {func(*testing.T, *Gate) {}, time.Minute},
		"a visit is work":           {busyFor(Visit, time.Hour), time.Hour + time.Minute},
		"a copy only delays":        {busyFor(Copy, time.Hour), time.Hour},
		"so does chatter":           {func(_ *testing.T, g *Gate) { g.Postpone(time.Hour); g.Postpone(time.Second) }, time.Hour},
		"the host needs memory":     {func(_ *testing.T, g *Gate) { g.Hurry() }, LeastIdle},
		"a pause cuts a visit off":  {paused(busyFor(Visit, time.Hour)), 0},
		"a pause waits for a chore": {paused(busyFor(Chore, time.Hour)), time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, began := new(Gate), time.Now()
			g.SetRule(Rule{After: time.Minute})
			for c.do(t, g); !g.TryClose(); synctest.Wait() {
				time.Sleep(time.Second)
			}
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: it sleeps after %v, want %v", name, got, c.want)
			}
		})
	}
}

func TestWhatWakesAVM(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(Gate)
		g.SetRule(Rule{Paused: true})
		if !g.TryClose() {
			t.Fatal("a paused VM stays awake")
		}
		g.Knock("the mesh")
		if _, err := g.Enter(t.Context(), Visit, "a visitor"); !errors.Is(err, ErrPaused) {
			t.Errorf("a visit during a pause: %v", err)
		}
		go func() { enter(t, g, Copy)() }()
		g.AwaitRequest(t.Context())
		if g.ServeCopies(t.Context()) {
			t.Errorf("its guest must run for %s", g.Open())
		}
		g.SetRule(Rule{After: time.Minute})
		began := time.Now()
		if _, err := g.Enter(t.Context(), Visit, "a visitor"); err == nil || time.Since(began) != Patience {
			t.Errorf("a visit to a VM that does not wake: %v after %v", err, time.Since(began))
		}
		if !g.ServeCopies(t.Context()) || g.Open() != "its owner" {
			t.Error("the end of the pause does not wake it")
		}
	})
}

func TestAnImageCannotBeReadOrChanged(t *testing.T) {
	dir, memory := t.TempDir(), bytes.Repeat([]byte("secret"), 50_000)
	if _, err := CreateFile(dir, 1<<60); err == nil {
		t.Error("an image may fill the disk")
	}
	f, err := CreateFile(dir, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	image, got := Image{File: f}, new(bytes.Buffer)
	if err := errors.Join(image.SendMemory(bytes.NewReader(memory)), image.ReceiveMemory(got)); err != nil || !bytes.Equal(got.Bytes(), memory) {
		t.Fatalf("it returns %d bytes: %v", got.Len(), err)
	}
	stored, err := io.ReadAll(io.NewSectionReader(f, 0, 1<<20))
	if names, listErr := os.ReadDir(dir); errors.Join(err, listErr) != nil || len(names) > 0 || bytes.Contains(stored, []byte("secret")) {
		t.Errorf("it has a name or plain text: %v, %v, %v", names, err, listErr)
	}
	if _, err := f.WriteAt([]byte{^stored[100_000]}, 100_000); err != nil || image.ReceiveMemory(io.Discard) == nil {
		t.Errorf("a changed byte passes: %v", err)
	}
}

func TestAnImageReturnsOnlyWholeAndInOrder(t *testing.T) {
	const stored = chunkSize + 16
	for what, damage := range map[string]func(*os.File) error{
		"an end after a chunk": func(f *os.File) error { return f.Truncate(stored) },
		"a repeated chunk": func(f *os.File) error {
			_, err := io.Copy(io.NewOffsetWriter(f, stored), io.NewSectionReader(f, 0, stored))
			return err
		},
	} {
		f, err := CreateFile(t.TempDir(), 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		image := Image{File: f}
		if err := errors.Join(image.SendMemory(bytes.NewReader(make([]byte, 2*chunkSize))), image.ReceiveMemory(io.Discard), damage(f)); err != nil {
			t.Fatal(err)
		}
		if image.ReceiveMemory(io.Discard) == nil {
			t.Errorf("%s passes", what)
		}
	}
}

func TestVMsThatStartAtOnceShareTheSpareMemory(t *testing.T) {
	dir, rooms := t.TempDir(), [3]Room{}
	for n, step := range []struct {
		vm, mib int64
		want    bool
	}{{0, 1100, false}, {0, 400, true}, {1, 400, true}, {2, 400, false}, {0, 0, true}, {2, 400, true}, {1, 0, true}, {2, 0, true}} {
		if got, err := rooms[step.vm].Take(dir, step.mib<<20, 1<<30); err != nil || got != step.want {
			t.Errorf("step %d: %v, %v", n, got, err)
		}
	}
}
