//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
)

// checkMeshClients reaches the guests over the mesh with stock clients, as an unprivileged user on
// a machine without a daemon.
func (f *fleet) checkMeshClients(t *testing.T, u user) {
	u = f.nobody(t, u)
	begun := time.Now()
	out, talk, code := u.with(request).run("proxy", "hello-server/0", "8080")
	if code != 0 || !strings.Contains(out, "hello from ") {
		t.Errorf("first connection, by mesh or stream: exit %d: %q %s", code, out, talk)
	}
	t.Logf("first connection, by mesh or stream: %.1f s", time.Since(begun).Seconds())
	for slot := range 2 {
		f.eventually(2*time.Minute, fmt.Sprintf("replica %d to answer over the mesh", slot), func() error {
			out, talk, code := u.with(request).run("proxy", "--via", "mesh", fmt.Sprintf("hello-server/%d", slot), "8080")
			if code != 0 || !strings.Contains(out, "hello from ") {
				return fmt.Errorf("exit %d: %q %s", code, out, talk)
			}
			return nil
		})
	}
	i := u.instance("hello-server")
	r := i.Replicas[0]
	if r.Address == nil || r.Address6 == nil {
		t.Fatalf("replica %d has no address: %+v", r.Slot, r)
	}
	hosts := []string{"hello-server.dev.formation.cloud", *r.Address, *r.Address6}
	for _, host := range hosts {
		begun := time.Now()
		out, talk, code := u.run("ssh", "--via", "mesh", "bigdog@"+host, "--", "id -un")
		if code != 0 || strings.TrimSpace(out) != "bigdog" {
			t.Errorf("ssh %s: exit %d: %q %s", host, code, out, talk)
		}
		t.Logf("ssh %s: %.1f s", host, time.Since(begun).Seconds())
	}
	if _, err := os.Stat(filepath.Join(u.home, ".ssh", "known_hosts")); err == nil {
		t.Error("ssh created a known_hosts file")
	}
	f.checkUnprivileged(t, u, "bigdog@"+hosts[0])
	f.checkCopies(t, u)
	f.checkCurl(t, u)
	var s meshagent.Status
	if err := json.Unmarshal([]byte(u.must("net", "agent", "status", "--json")), &s); err != nil || len(s.Peers) != 2 {
		t.Errorf("the agent: %+v, %v", s, err)
	}
	for _, p := range s.Peers {
		if p.Handshake == nil || p.Received == 0 {
			t.Errorf("the agent has no handshake or no data from replica %d: %+v", p.Slot, p)
		}
	}
	agent, err := procfs.NewProc(s.PID)
	must(t, err)
	status, err := agent.NewStatus()
	must(t, err)
	t.Logf("the agent's resident memory: %d kB", status.VmRSS>>10)
	u.must("net", "agent", "stop")
}

func (f *fleet) checkCopies(t *testing.T, u user) {
	file := filepath.Join(u.home, "a-file")
	text := strings.Repeat("over the mesh\n", 10_000)
	must(t, os.WriteFile(file, []byte(text), 0o644))
	key := filepath.Join(u.home, ".config", "form", "ssh", "id_ed25519")
	proxy := "ProxyCommand=" + u.form + " proxy --quiet --via mesh %h %p"
	options := []string{"-o", proxy, "-i", key, "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR", "-o", "BatchMode=yes"}
	back := file + ".back"
	for _, args := range [][]string{
		append(append([]string{"scp", "-q"}, options...), file, "bigdog@hello-server:/tmp/copy"),
		append(append([]string{"scp", "-q"}, options...), "bigdog@hello-server:/tmp/copy", back),
	} {
		if out, err := u.command(t.Context(), args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args[0], err, out)
		}
	}
	if b, err := os.ReadFile(back); err != nil || string(b) != text {
		t.Errorf("the file that scp copied back differs: %d bytes, %v", len(b), err)
	}
	var shell []string // quoted as rsync's -e expects
	for _, o := range options {
		shell = append(shell, "'"+o+"'")
	}
	if out, err := u.command(t.Context(), "rsync", "-e", "ssh "+strings.Join(shell, " "), "bigdog@hello-server:/tmp/copy", back+"2").CombinedOutput(); err != nil {
		t.Errorf("rsync: %v: %s", err, out)
	}
	if b, err := os.ReadFile(back + "2"); err != nil || string(b) != text {
		t.Errorf("the file that rsync copied back differs: %d bytes, %v", len(b), err)
	}
}

func (f *fleet) checkCurl(t *testing.T, u user) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	cmd := u.command(ctx, u.form, "forward", "--via", "mesh", "0:8080", "hello-server")
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var at string
	if _, err := fmt.Fscanln(out, &at); err != nil {
		t.Errorf("form forward printed no address: %v", err)
	}
	page, err := exec.CommandContext(ctx, "curl", "-sS", "--max-time", "60", "http://"+at+"/").CombinedOutput()
	if err != nil || !strings.Contains(string(page), "hello from ") {
		t.Errorf("curl %s: %v: %s", at, err, page)
	}
	cancel()
	_ = cmd.Wait() // it was interrupted
}
