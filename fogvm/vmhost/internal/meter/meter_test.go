package meter

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/internal/durable"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestTimesCountOnlyInTheirStateAndCountersNeverFall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New(Reading{})
		for _, step := range []func(){
			func() { m.Record(Counters{CPU: 5, Sent: 9}, 100) }, // it waits for its memory
			func() { m.SetState(true, false) },
			func() { m.SetState(true, true) },
			func() { m.Record(Counters{CPU: 4, Sent: 10}, 300) },
			func() { must(t, m.End(t.TempDir())) },
			func() { m.Record(Counters{Sent: 99}, 1) },
		} {
			step()
			<-time.After(time.Second)
		}
		want := Reading{Run: m.reading.Run, Ended: true, CPU: 5, Sent: 10, Running: 3 * time.Second, Ready: 2 * time.Second, MemoryByteSeconds: 500}
		if got := m.Reading(); got != want {
			t.Errorf("the reading is %+v", got)
		}
	})
}

func TestAReadingIsSavedOnlyForACollectorAndUntilItIsForgotten(t *testing.T) {
	dir, m := filepath.Join(t.TempDir(), "usage"), New(Reading{})
	save := func(want bool) {
		t.Helper()
		if isSaved, err := m.Save(dir); err != nil || isSaved != want {
			t.Fatalf("saved: %v (%v)", isSaved, err)
		}
	}
	want := func(count int, ended bool) {
		t.Helper()
		if all, err := Load(dir); err != nil || len(all) != count || count > 0 && all[0].Ended != ended {
			t.Fatalf("the readings are %+v (%v)", all, err)
		}
	}
	save(false)
	want(0, false)
	save(true)
	want(1, false)
	must(t, m.End(dir))
	want(1, true)
	must(t, Forget(dir, m.Reading().Run))
	save(false)
	want(0, false)
}

func TestTheReadingOfADeadProcessIsFinalAndADamagedOneIsDeleted(t *testing.T) {
	dir, shim := t.TempDir(), exec.Command("cat")
	input, err := shim.StdinPipe()
	must(t, err)
	must(t, shim.Start())
	p, err := identifyProcess(shim.Process.Pid)
	must(t, err)
	must(t, durable.WriteJSON(filepath.Join(dir, "a.json"), savedReading{Reading{Run: "a"}, p}))
	must(t, os.WriteFile(filepath.Join(dir, "b.json"), nil, 0o600))
	if all, err := Load(dir); err == nil || len(all) != 1 || all[0].Ended {
		t.Errorf("while it runs: %+v (%v)", all, err)
	}
	must(t, input.Close())
	must(t, shim.Wait())
	if all, err := Load(dir); err != nil || len(all) != 1 || !all[0].Ended {
		t.Errorf("after its end: %+v (%v)", all, err)
	}
}
