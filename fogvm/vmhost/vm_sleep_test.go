package vmhost

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/run"
)

// ticketServer confirms each request with the next number, which it keeps in memory and on its volume.
const ticketServer = `
import os, signal, socket
def end(*_):
    open("/data/ended", "w").write("cleanly")
    os._exit(0)
signal.signal(signal.SIGTERM, end)
f = os.open("/data/tickets", os.O_CREAT | os.O_APPEND | os.O_WRONLY | os.O_SYNC)
n, s = os.fstat(f).st_size, socket.create_server(("0.0.0.0", 8080))
print("the counter is open", flush=True)
while True:
    c, _ = s.accept()
    if c.recv(1):
        n += os.write(f, b".")
        c.sendall(b"%d" % n)
    c.close()
`

const readBootID = "cat /proc/sys/kernel/random/boot_id"

type sleeper struct {
	*managed
	t       *testing.T
	r       rig
	tickets int
}

func withTickets(r rig) rig {
	r.vm.VolumeBytes, r.vm.Guest.Volumes = 256<<20, []run.Volume{{Path: "/data", Bytes: 256 << 20}}
	r.vm.Guest.Entrypoint, r.vm.Guest.Expose = []string{"python3", "-c", ticketServer}, []guestwire.Port{{Port: 8080, Proto: "tcp"}}
	r.vm.OwnerKey, r.vm.Secrets = "olga", []guestwire.Secret{{Name: "password", Value: []byte(hunterValue)}}
	r.cfg.StopTimeout = 2 * time.Minute
	return r
}

func startSleeper(t *testing.T, r rig, rule sleep.Rule) *sleeper {
	s := &sleeper{t: t, r: withTickets(r)}
	s.managed = s.r.manage(t)
	s.setRule(rule)
	s.until("ready", ready)
	return s
}

func (s *sleeper) setRule(rule sleep.Rule) {
	s.r.vm.Sleep = rule
	s.sync(s.t, s.r.vm)
}

func (s *sleeper) until(what string, is func(vmspec.Status) bool) vmspec.Status {
	s.t.Helper()
	return s.await(s.t, s.r, "web-0", what, is)
}

func (s *sleeper) awaitSleep() vmspec.Status {
	s.t.Helper()
	before := s.List()[0]
	st := s.until("asleep", func(st vmspec.Status) bool {
		return st.Asleep && st.PID == 0 || st.SleepProblems > before.SleepProblems
	})
	if !st.Asleep || !st.Ready {
		s.t.Fatalf("it does not sleep in order: %+v", st)
	}
	return st
}

// takeTicket fails unless the guest has all the earlier ones.
func (s *sleeper) takeTicket() {
	s.t.Helper()
	c, err := s.Dial(s.t.Context(), "web-0", 8080)
	must(s.t, err)
	defer c.Close()
	_, err = c.Write([]byte("?"))
	must(s.t, err)
	got, err := io.ReadAll(c)
	if s.tickets++; err != nil || string(got) != strconv.Itoa(s.tickets) {
		s.t.Fatalf("ticket %d is %q, %v", s.tickets, got, err)
	}
}

// findImage returns a path to the file without a name, or "".
func (s *sleeper) findImage() string {
	paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", s.List()[0].ShimPID))
	must(s.t, err)
	for _, path := range paths {
		if name, err := os.Readlink(path); err == nil && strings.Contains(name, "/.memory") && strings.HasSuffix(name, "(deleted)") {
			return path
		}
	}
	return ""
}

func (s *sleeper) checkNoSecretIn(path string) {
	s.t.Helper()
	if content, err := os.ReadFile(path); err != nil || bytes.Contains(content, []byte(hunterValue)) {
		s.t.Errorf("%s has the secret, or cannot be read: %v", path, err)
	}
}

func TestAGuestSleepsUntilItIsAsked(t *testing.T) {
	t.Parallel()
	s := startSleeper(t, quickRig(t), sleep.Rule{})
	s.takeTicket()
	must(t, s.TakeCheckpoint(t.Context(), "web-0", "awake", ""))
	boot := s.shell(t, "echo unflushed >/data/note; grep -rq "+hunterValue[:7]+" "+guestwire.SecretsDir+"; "+readBootID)
	s.setRule(sleep.Rule{Paused: true})
	s.awaitSleep()
	if _, err := s.Dial(t.Context(), "web-0", 8080); err == nil || !strings.Contains(err.Error(), "paused") {
		t.Errorf("a visit during the pause: %v", err)
	}
	for _, name := range []string{"changed", "unchanged"} {
		must(t, s.TakeCheckpoint(t.Context(), "web-0", name, ""))
		if st := s.awaitSleep(); st.Wakes != 0 {
			t.Errorf("a checkpoint has woken it for %s", st.WokenBy)
		}
	}
	s.setRule(sleep.Rule{After: time.Second})
	s.until("resumed", func(st vmspec.Status) bool { return st.WokenBy == "its owner" })
	s.awaitSleep()
	if os.Getuid() == 0 { // only root may look at a shim
		s.checkNoSecretIn(s.findImage())
	}
	impatient, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := s.OpenExec(impatient, "web-0", guestwire.ExecRequest{Argv: []string{"touch", "/run/abandoned"}}); err == nil {
		t.Fatal("it was awake")
	}
	asked := time.Now().Unix()
	if got := s.shell(t, fmt.Sprintf("test $(date +%%s) -ge %d; test ! -e /run/abandoned; %s", asked-1, readBootID)); got != boot {
		t.Errorf("it has booted again: %+v", s.List())
	}
	s.takeTicket()
	if log := s.readLog(t, LogOptions{}); strings.Count(log, "the counter is open") != 1 {
		t.Errorf("its log after two sleeps:\n%s", log)
	}
	s.setRule(sleep.Rule{})
	must(t, s.RequestRestore("web-0", "unchanged"))
	s.r.vm.Restart++
	s.sync(t, s.r.vm)
	s.until("restored", func(st vmspec.Status) bool { return ready(st) && st.Restart == s.r.vm.Restart })
	if got := s.shell(t, "cat /data/tickets /data/note"); got != ".unflushed" {
		t.Errorf("the checkpoint from its sleep has %q", got)
	}
}

func TestASleeperLosesNoFile(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("make test-all runs this test as root")
	}
	s := startSleeper(t, qemuRig(t), sleep.Rule{After: time.Second})
	whileSaving := func() vmspec.Status {
		testwait.Until(t, s.r.patience, "the save to begin", func() bool {
			info, err := os.Stat(s.findImage())
			return err == nil && info.Size() > 0
		})
		return s.List()[0]
	}
	whileWaking := func() vmspec.Status {
		s.awaitSleep()
		go func() {
			if c, err := s.Dial(t.Context(), "web-0", 8080); err == nil {
				c.Close()
			}
		}()
		return s.until("waking", func(st vmspec.Status) bool { return st.PID != 0 })
	}
	for name, fault := range map[string]func(){
		"QEMU dies in the save":     func() { kill(t, whileSaving().PID) },
		"the shim dies in the save": func() { kill(t, whileSaving().ShimPID) },
		"the shim dies asleep":      func() { kill(t, s.awaitSleep().ShimPID) },
		"QEMU dies in the wake":     func() { kill(t, whileWaking().PID) },
		"the shim dies in the wake": func() { kill(t, whileWaking().ShimPID) },
		"the image is cut":          func() { s.awaitSleep(); must(t, os.Truncate(s.findImage(), 1<<20)); s.takeTicket() },
		"its owner restarts it":     func() { s.awaitSleep(); s.r.vm.Restart++; s.sync(t, s.r.vm) },
	} {
		s.takeTicket()
		s.shell(t, "echo "+name+" >/data/note")
		before := s.List()[0].StartedAt
		fault()
		s.until("a boot after: "+name, func(st vmspec.Status) bool { return ready(st) && st.StartedAt.After(before) })
		if got := s.shell(t, "cat /data/note"); got != name {
			t.Errorf("%s, and its unflushed note is %q", name, got)
		}
	}
	s.takeTicket()
	if s.shell(t, "cat /data/ended") != "cleanly" {
		t.Error("its program got no stop signal")
	}
	s.awaitSleep()
	s.checkNoSecretIn(s.findImage())
	must(t, filepath.WalkDir(s.r.cfg.Dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			s.checkNoSecretIn(path)
		}
		return err
	}))
}

// Some requests come during a save, and call it off.
func TestTwoHundredSleepsFailNoRequest(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	s := startSleeper(t, qemuRig(t), sleep.Rule{After: time.Second})
	boot := s.shell(t, readBootID)
	for st := s.List()[0]; st.Wakes < 200 && st.SleepProblems == 0; st = s.List()[0] {
		if rand.N(3) == 0 {
			time.Sleep(sleep.LeastIdle + rand.N(2*time.Second))
		} else {
			s.until("asleep", func(st vmspec.Status) bool { return st.Asleep || st.SleepProblems > 0 })
		}
		s.takeTicket()
	}
	st := s.List()[0]
	t.Logf("%d sleeps, and %d requests", st.Wakes, s.tickets)
	if st.SleepProblems > 0 || s.shell(t, readBootID) != boot {
		t.Errorf("it has booted again, or had trouble: %+v", st)
	}
}

func TestASleeperWithCopiesMovesWithItsMemory(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	r := copiedRig(t)
	r.vm.Sleep.After = time.Second
	swarm := newMoveSwarm(t, r.vm, r, copiedRig(t))
	from, to := swarm.nodes[0], swarm.nodes[1]
	const check = "cat /data/note; " + readBootID
	want := from.shell(t, "echo kept >/data/note; "+check)
	for _, n := range swarm.nodes {
		s := &sleeper{managed: n.managed, t: t, r: r}
		s.awaitSleep()
		must(t, s.TakeCheckpoint(t.Context(), "web-0", fmt.Sprint("asleep-", n == to), ""))
		s.awaitSleep()
		if n == to {
			break
		}
		if _, result := swarm.tryMove(from, to); result.State != copies.MoveHandedOver || result.Reason != "" {
			t.Fatalf("the move has ended with %+v", result)
		}
	}
	if got := to.shell(t, check); got != want {
		t.Errorf("after two sleeps and a move, the guest reports %q, want %q", got, want)
	}
}
