//go:build e2e

package e2e

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// serveSandboxes starts the front end, and returns the variables that it prints.
func serveSandboxes(t *testing.T, me user, flags ...string) (server *exec.Cmd, env []string) {
	server = me.command(t.Context(), append([]string{me.form, "sandbox", "serve"}, flags...)...)
	server.Stderr = t.Output()
	out, err := server.StdoutPipe()
	must(t, err)
	must(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() }) // the context has killed it, unless the test has
	for lines := bufio.NewScanner(out); len(env) < 3; {
		if !lines.Scan() {
			t.Fatalf("form sandbox serve has printed only %q", env)
		}
		env = append(env, strings.TrimPrefix(lines.Text(), "export "))
	}
	return server, env
}

func runSDK(t *testing.T, env []string, args ...string) string {
	t.Helper()
	node := exec.CommandContext(t.Context(), "node", args...)
	node.Dir, node.Env, node.Stderr = "testdata/e2b", append(env, "E2B_DOMAIN=localhost"), t.Output()
	out, err := node.Output()
	must(t, err)
	return strings.TrimSpace(string(out))
}

// TestE2ESandboxes lets E2B's unmodified SDK drive real VMs: with the guide's example, and across the death of the front end.
func TestE2ESandboxes(t *testing.T) {
	t.Parallel()
	example, err := os.ReadFile("testdata/e2b/example.js")
	must(t, err)
	if guide, err := os.ReadFile(filepath.Join(repoRoot, "docs/how-to/run-an-agents-code.md")); !bytes.Contains(guide, example) {
		t.Errorf("the guide lacks example.js (%v)", err)
	}
	f := newFleet(t, 1)
	me := f.via(f.nodes[0])
	me.setUp()
	server, env := serveSandboxes(t, me, "--spares", "0")
	listInstances := func() (all []api.Instance) {
		must(t, json.Unmarshal([]byte(me.must("ls", "--json")), &all))
		return all
	}
	if got := runSDK(t, env, "example.js"); got != "42" {
		t.Errorf("the example prints %q", got)
	}
	must(t, errors.Join(server.Process.Signal(os.Interrupt), server.Wait()))

	server, env = serveSandboxes(t, me) // this sandbox comes from a spare
	runSDK(t, env, "drive.js", "begin")
	must(t, server.Process.Kill())
	fenced := 0
	for _, i := range listInstances() {
		if i.Spec.Fence.Egress == "allowed.test" && i.Spec.Fence.Isolated {
			fenced++
			if said, err := me.command(t.Context(), me.form, "commit", i.Name).CombinedOutput(); err == nil || !bytes.Contains(said, []byte("form clone")) {
				t.Errorf("a commit of the sandbox is not refused: %s", said)
			}
		} else { // the next spare, which would stay for ten minutes
			me.must("update", i.Name, "--lifetime", "1s", "--no-wait")
		}
	}
	if fenced != 1 {
		t.Errorf("%d instances have the sandbox's fence", fenced)
	}

	_, env = serveSandboxes(t, me, "--spares", "0")
	runSDK(t, env, "drive.js", "finish")
	f.eventually(2*time.Minute, "the deletion of all instances and disks", func() error {
		disks, err := filepath.Glob(filepath.Join(f.nodes[0].dir, "data/vms/*-0"))
		if left := listInstances(); len(left)+len(disks) > 0 {
			return fmt.Errorf("%d instances are left, and %v", len(left), disks)
		}
		return err
	})
}

func TestE2EPausedSandboxSurvivesItsHost(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	f := newFleet(t, 3, "--takeover-delay", "2s")
	me := f.via(f.nodes[0])
	me.setUp()
	_, env := serveSandboxes(t, me, "--spares", "0")
	id := runSDK(t, env, "copies.js")
	host := f.memberOf(me.instance(id).Replicas[0].Node.String())
	host.crash()
	_, env = serveSandboxes(t, f.via(f.nodes[(slices.Index(f.nodes, host)+1)%3]), "--spares", "0")
	if got := runSDK(t, env, "copies.js", id); got != "kept plum" {
		t.Errorf("the sandbox has %q", got)
	}
}

func TestE2EASandboxKeepsAConfirmedFileInACrash(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	f := newFleet(t, 2)
	me := f.via(f.nodes[0])
	me.setUp()
	_, env := serveSandboxes(t, me, "--spares", "0")
	id := runSDK(t, env, "crash.js")
	host := f.memberOf(me.instance(id).Replicas[0].Node.String())
	_, env = serveSandboxes(t, f.as(f.nodes[1-slices.Index(f.nodes, host)]), "--spares", "0")
	runSDK(t, env, append([]string{"crash.js", id}, lists.Map(host.findProcesses(""), strconv.Itoa)...)...)
	host.crash()
	host.run()
	f.eventually(5*time.Minute, "the sandbox to return", func() error {
		return me.command(t.Context(), me.form, "exec", id, "true").Run()
	})
	if got := runSDK(t, env, "crash.js", id); got != "kept" {
		t.Errorf("the sandbox has %q", got)
	}
}
