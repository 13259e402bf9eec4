package vmhost

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/run"
)

// shell runs a script in the guest of web-0, and returns its output.
func (x *managed) shell(t testing.TB, script string) string {
	t.Helper()
	return x.shellIn(t, "web-0", script)
}

func (x *managed) shellIn(t testing.TB, id, script string) string {
	t.Helper()
	out, code := x.exec(t, id, guestwire.ExecRequest{Argv: []string{"sh", "-ec", script}})
	if code != 0 {
		t.Fatalf("%s: code %d: %s", script, code, out)
	}
	return strings.TrimSpace(out)
}

// The VM and its entrypoint keep running, and a new agent takes over all functions.
func TestAgentDiesBesideSystemd(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	r.cfg.StopTimeout = r.patience
	r.vm.Guest.Init, r.vm.Guest.Settings = guestwire.InitSystemd, run.Settings{StopSignal: "SIGUSR1"}
	r.vm.Guest.Entrypoint = []string{"sh", "-c", `trap 'echo asked to end; exit' USR1; echo $$ >/run/app.pid
		while :; do if mv /run/kill /run/killed 2>/dev/null; then kill -9 $(cat /run/killed); fi; echo tick; sleep 0.5; done`}
	r.vm.Guest.Expose, r.vm.Guest.Health = nil, &guestwire.Health{Kind: guestwire.HealthCommand, Command: []string{"test", "-s", "/run/app.pid"}}
	m := r.manage(t)
	m.sync(t, r.vm)
	first := m.await(t, r, "web-0", "ready", ready)
	logged := func(text string) int {
		log, err := os.ReadFile(filepath.Join(r.cfg.Dir, "web-0", rundir.AppLog))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(string(log), text)
	}
	if got := m.shell(t, "cat /sys/fs/ext4/*/reserved_clusters"); got == "0" {
		t.Error("the disk has no reserved clusters, so programs can use the space that the next boot needs")
	}
	killAgent := func() {
		t.Helper()
		const identity = "cat /run/app.pid /proc/sys/kernel/random/boot_id"
		before, deaths := m.shell(t, identity), logged("agent died")
		// The command's own stream ends with the agent.
		conn, err := m.OpenExec(t.Context(), "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "echo $PPID >/run/pid; mv /run/pid /run/kill"}})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		m.await(t, r, "web-0", "served by a new agent", func(vmspec.Status) bool { return logged("agent died") > deaths })
		ticks := logged("tick")
		m.await(t, r, "web-0", "logging again", func(vmspec.Status) bool { return logged("tick") > ticks+2 })
		if after := m.shell(t, identity); after != before {
			t.Fatalf("the process or boot ID changed from %q to %q", before, after)
		}
	}
	killAgent()
	if s := m.await(t, r, "web-0", "ready again", ready); s.SSHHostKey != first.SSHHostKey || !s.AgentAt.Equal(first.AgentAt) || s.Restarts != 0 {
		t.Errorf("the status changed when the agent was replaced: was %+v, is %+v", first, s)
	}
	if got := m.shell(t, "systemctl is-system-running; pid=$(cat /run/app.pid); rm /run/app.pid; kill -9 $pid"); got != "running" {
		t.Errorf("systemd says %q", got)
	}
	m.await(t, r, "web-0", "running its entrypoint again", func(s vmspec.Status) bool {
		return s.Restarts == 1 && m.shell(t, "cat /run/app.pid 2>/dev/null || true") != ""
	})
	killAgent()
	r.vm.Run = false
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "stopped", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped })
	shim, err := os.ReadFile(filepath.Join(r.cfg.Dir, "web-0", rundir.ShimLog))
	if err != nil || logged("asked to end") != 1 || strings.Contains(string(shim), "power button") {
		t.Errorf("the VM did not shut down cleanly (%v):\n%s", err, shim)
	}
	if console, err := os.ReadFile(filepath.Join(r.cfg.Dir, "web-0", rundir.ConsoleLog)); err != nil || strings.Contains(string(console), "will be replayed") {
		t.Errorf("the guest did not unmount its disks (%v):\n%s", err, console)
	}
}
