package proc

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/sim/regions"
	"github.com/formthefog/formation/sim/scenario"
)

func skipUnlessAble(t *testing.T) {
	t.Helper()
	if err := checkPrerequisites(Config{Plan: &scenario.Plan{Scenario: &scenario.Scenario{}}}); err != nil {
		t.Skip(err)
	}
}

// startSleeper starts an idle process, as part of a run if of is not nil.
func startSleeper(t *testing.T, of *host, before ...string) *exec.Cmd {
	t.Helper()
	args := append(before, "sleep", "600")
	cmd := exec.Command(args[0], args[1:]...)
	if of != nil {
		cmd.Env = append(os.Environ(), runEnvVar+"="+of.id)
	}
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may be gone
		_ = cmd.Wait()         // it was killed
	})
	return cmd
}

// createHost creates the resources of a process's run, until the test ends.
func createHost(t *testing.T, pid, nodes int, l *linkConfig) *host {
	t.Helper()
	h, err := hostOfProcess(pid)
	must(t, err)
	t.Cleanup(func() {
		if err := h.removeAll(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
		h.mustLeave(t)
	})
	must(t, h.createNodes(t.Context(), nodes, diskConfig{size: diskSize}, l))
	return h
}

func (h *host) mustLeave(t *testing.T, want ...string) {
	t.Helper()
	left, err := h.listLeftovers()
	must(t, err)
	text := strings.Join(left, "\n")
	for _, w := range want {
		if !strings.Contains(text, w) {
			t.Errorf("%s is missing from the leftovers:\n%s", w, text)
		}
	}
	if len(want) == 0 && len(left) > 0 {
		t.Errorf("left:\n%s", text)
	}
}

// All resources of a run are found, and stay while its process lives. Once that is killed, the next
// run removes them, including what the run's processes created.
func TestWhatAKilledRunLeavesIsRemoved(t *testing.T) {
	skipUnlessAble(t)
	owner := startSleeper(t, nil)
	h := createHost(t, owner.Process.Pid, 2, nil)
	startSleeper(t, h)                                                       // outside the namespaces
	startSleeper(t, h, "ip", "netns", "exec", h.namespaceOf(1))              // on a node
	startSleeper(t, h, "sh", "-c", "cd "+h.diskDir(0)+"; exec \"$@\"", "sh") // whose folder is in use
	inner := filepath.Join(h.diskDir(1), "inner")
	must(t, errors.Join(os.Mkdir(inner, 0o700), syscall.Mount("formsim", inner, "tmpfs", 0, "size=1m")))
	all := []string{"process", "sleep 600", "mount " + h.diskDir(0), "mount " + inner, "network namespace " + h.namespaceOf(-1), "network namespace " + h.namespaceOf(1), "folder " + h.dir}
	h.mustLeave(t, all...)

	if swept, err := sweepAbandoned(t.Context()); err != nil || len(swept) > 0 && strings.Contains(strings.Join(swept, " "), h.id) {
		t.Fatalf("sweepAbandoned failed, or removed the resources of a live run: %v, %v", swept, err)
	}
	h.mustLeave(t, all...)

	must(t, owner.Process.Kill())
	_ = owner.Wait() // it was killed
	swept, err := sweepAbandoned(t.Context())
	if err != nil || !strings.Contains(strings.Join(swept, " "), h.id) {
		t.Fatalf("swept %v, %v", swept, err)
	}
	h.mustLeave(t)
}

// A reused PID does not protect the resources of a dead run.
func TestAbandoned(t *testing.T) {
	self, err := hostOfProcess(os.Getpid())
	must(t, err)
	part := strings.Split(self.id, "-")
	for _, c := range []struct {
		id   string
		want bool
	}{
		{self.id, false},
		{self.id + "-switch", false},
		{"formsim-00000000-" + part[2] + "-" + part[3], true}, // from an earlier boot
		{part[0] + "-" + part[1] + "-" + part[2] + "-1", true},
		{part[0] + "-" + part[1] + "-4194305-1", true}, // above the largest PID
		{"formtest-1-x", false},
		{"somebody-elses", false},
	} {
		if got, err := isAbandoned(c.id); err != nil || got != c.want {
			t.Errorf("%s: %v, %v, want %v", c.id, got, err, c.want)
		}
	}
}

// Nodes reach each other over a bridge and over a wire. A firewall blocks exactly the listed
// senders.
func TestNodesConnectAndFirewallsBlock(t *testing.T) {
	skipUnlessAble(t)
	for name, l := range map[string]*linkConfig{"bridge": nil, "wire": {at: []int{0, 17, 0}, duplicate: 0.1, damage: 0.01}} {
		t.Run(name, func(t *testing.T) { apart(t, l) })
	}
}

func apart(t *testing.T, l *linkConfig) {
	h := createHost(t, os.Getpid(), 3, l)
	ping := func(from, to int, more ...string) (string, error) {
		args := slices.Concat([]string{"netns", "exec", h.namespaceOf(from), "ping", "-n", "-W", "1"}, more, []string{nodeAddress(to).String()})
		out, err := exec.Command("ip", args...).Output()
		return string(out), err
	}
	reaches := func(from, to int) bool { // one in a hundred is damaged
		_, err := ping(from, to, "-c", "3", "-i", "0.2")
		return err == nil
	}
	has := func(n int, w firewall) {
		t.Helper()
		must(t, runCommand(t.Context(), w.nftRules(), "ip", "netns", "exec", h.namespaceOf(n), "nft", "-f", "-"))
	}
	if !reaches(0, 1) || !reaches(1, 2) || !reaches(2, 2) {
		t.Fatal("the nodes cannot reach each other")
	}
	if l != nil {
		out, err := ping(0, 1, "-c", "60", "-i", "0.05")
		at := strings.LastIndex(out, "rtt min/avg/max/mdev = ")
		if err != nil || at < 0 {
			t.Fatalf("%v: %s", err, out)
		}
		least, err := time.ParseDuration(strings.Split(strings.Fields(out[at:])[3], "/")[0] + "ms")
		if want := regions.RoundTrip(0, 17); err != nil || least < want {
			t.Errorf("the fastest ping took %v (%v), want at least %v", least, err, want)
		}
		if !strings.Contains(out, "DUP!") {
			t.Errorf("no ping reply was duplicated:\n%s", out)
		}
	}
	has(1, firewall{from: []netip.Addr{nodeAddress(0)}})
	if reaches(0, 1) || !reaches(2, 1) {
		t.Error("the firewall of n1 should block n0 and admit n2")
	}
	has(1, firewall{loss: 1})
	if reaches(2, 1) || !reaches(1, 1) {
		t.Error("total loss should block n2 but not n1's traffic to itself")
	}
	has(1, firewall{})
	if !reaches(0, 1) {
		t.Error("n0 cannot reach n1 after the firewall was cleared")
	}
}
