//go:build e2e

package e2e

import (
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// bootTime limits the fetch and boot of a guest, under emulation on a busy machine.
const bootTime = 6 * time.Minute

const request = "GET / HTTP/1.0\r\n\r\n"

// TestE2ELine runs the whole path with real components: a Formfile becomes replicated VMs, which
// survive the loss of their hosts, of the builder and of the shipper. The steps build on each
// other, and the first failure ends the test.
func TestE2ELine(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	entry, site := f.addIngress(t) // has built nothing
	f.start("--join", f.ticket, "--accept", "any")
	app := exampleApp(t)
	me := f.via(entry)
	var cid string
	f.step("kit and base", func(*testing.T) {
		// Decrypting a key would take most of each command's time.
		me.must("kit", "init", "--yes", "--ticket", f.ticket, "--no-password="+strconv.FormatBool(!testtier.All()))
		me.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	})
	f.step("build", func(t *testing.T) {
		cid = rig.LastLine(me.must("pack", "build", app))
		// For every change, TestDebian in fogvm/build builds this app twice without a cache.
		if again := rig.LastLine(me.must("pack", "build", "--no-cache="+strconv.FormatBool(testtier.All()), app)); again != cid {
			t.Errorf("two builds of the same app gave different CIDs: %s, %s", cid, again)
		}
	})
	f.step("ship to a peer that did not build it", func(t *testing.T) {
		id := rig.LastLine(me.must("ship", cid, "--replicas", "2", "--env", "MODE=e2e", "--wait=all", "--timeout", "12m"))
		if i := me.instance(id); i.Name != "hello-server" || i.Pack != cid {
			t.Errorf("shipped %s with pack %s", i.Name, i.Pack)
		}
		if got := strings.TrimSpace(me.must("manage", "get", "status", cid)); got != "SUCCESS" {
			t.Errorf("status %q", got)
		}
	})
	f.step("both replicas answer", func(t *testing.T) { f.bothAnswer(t, me, nil) })
	f.step("ssh and guest facts", func(t *testing.T) {
		if hasRealVMs(t) {
			guestFacts(t, me)
		}
	})
	f.step("a guest knows its owner's names", func(t *testing.T) {
		if hasRealVMs(t) {
			f.namesInGuests(t, me)
		}
	})
	f.step("over the mesh", func(t *testing.T) {
		if hasRealVMs(t) {
			f.checkMeshClients(t, me)
		}
	})
	f.step("replicas and a plain client are peers, their hosts carry ciphertext", func(t *testing.T) {
		if hasRealVMs(t) {
			f.checkMeshPeers(t, me)
		}
	})
	f.step("the public comes in", func(t *testing.T) {
		if hasRealVMs(t) {
			site.awaitAnswers(t, 2)
		}
	})
	f.step("a secret reaches the replicas", func(t *testing.T) {
		me.with(secretValue+"\n").must("secret", "set", "hello-server", "DB_PASSWORD", "--env", "--no-restart")
		if out := me.must("secret", "ls", "hello-server", "--json"); !strings.Contains(out, `"DB_PASSWORD"`) || strings.Contains(out, secretValue) {
			t.Errorf("secret ls: %s", out)
		}
		f.haveSecret(t, me)
	})
	f.step("a task has the instance's secret and names", func(t *testing.T) {
		if !hasRealVMs(t) {
			return
		}
		out, talk, code := me.with("input ").run("run", "hello-server", "--", "bash", "-c", `cat; echo $MODE $DB_PASSWORD; : </dev/tcp/hello-server/8080 && exit 7`)
		if code != 7 || out != "input e2e "+secretValue+"\n" {
			t.Errorf("exit %d: %q %s", code, out, talk)
		}
		f.eventually(2*time.Minute, "the task's VM to end", func() error {
			vms := 0
			for _, m := range f.nodes {
				all, err := filepath.Glob(filepath.Join(m.dir, "data", "vms", "*-[0-9]"))
				if err != nil {
					return err
				}
				vms += len(all)
			}
			if vms != 2 {
				return fmt.Errorf("%d VMs", vms)
			}
			return nil
		})
	})
	f.step("a killed formd re-adopts its VM", func(t *testing.T) { f.readopt(t, me) })
	f.step("a dead node's replica runs on a third", func(t *testing.T) { f.takeover(t, site) })
	f.step("the moved replica has the secret", func(t *testing.T) {
		f.haveSecret(t, f.via(f.nodes[0]))
		f.checkNoLeaks(t)
	})
	f.step("the swarm holds the pack", func(t *testing.T) { f.checkPackSurvives(t, entry) })
	f.step("delete leaves nothing", func(t *testing.T) {
		f.via(f.nodes[0]).must("rm", "--yes", "hello-server")
		f.eventually(2*time.Minute, "all VMs to end", func() error {
			for _, m := range f.nodes {
				if left := m.findProcesses("qemu-system"); len(left) > 0 {
					return fmt.Errorf("%s still runs %v", m.dir, left)
				}
			}
			return nil
		})
	})
}

func hasRealVMs(t *testing.T) bool {
	if os.Getenv("FORMATION_DRIVER") != "fake" {
		return true
	}
	t.Log("not checked: FORMATION_DRIVER=fake has no guest to inspect")
	return false
}

// exampleApp writes the README's app, with a variable to look for.
func exampleApp(t *testing.T) string {
	dir := t.TempDir()
	for _, name := range []string{"Formfile", "hello.py"} {
		b, err := os.ReadFile(filepath.Join(repoRoot, "docs", "examples", "hello-server", name))
		must(t, err)
		text := string(b)
		if name == "Formfile" {
			text = strings.Replace(text, "EXPOSE 8080\n", "EXPOSE 8080 public\n", 1) + "\nENV GREETING=hallo\nINSTALL rsync\n"
		} else { // replicas share a host name, but each boot has its own ID
			text = strings.Replace(text, "{socket.gethostname()}", "{open('/proc/sys/kernel/random/boot_id').read().strip()}", 1)
		}
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	return dir
}

// checkAnswers fails unless a replica answers HTTP through form proxy.
func (f *fleet) checkAnswers(u user, slot int) error {
	out, talk, code := u.with(request).run("proxy", fmt.Sprintf("hello-server/%d", slot), "8080")
	if code != 0 || !strings.Contains(out, " 200 ") || !strings.Contains(out, "hello from ") {
		return fmt.Errorf("replica %d: exit %d: %q %s", slot, code, out, talk)
	}
	return nil
}

// readyReplicas returns the ready replicas by slot, except those on the node not.
func readyReplicas(i api.Instance, not *member) map[int]api.Replica {
	out := map[int]api.Replica{}
	for _, r := range i.Replicas {
		if r.Ready && (not == nil || r.Node.String() != not.peer) {
			out[r.Slot] = r
		}
	}
	return out
}

func (f *fleet) bothAnswer(t *testing.T, u user, not *member) {
	t.Helper()
	f.eventually(bootTime, "two ready replicas on two nodes", func() error {
		i := u.instance("hello-server")
		got := readyReplicas(i, not)
		if len(got) != 2 || got[0].Node == got[1].Node {
			return fmt.Errorf("%s %s: %d ready: %+v", i.Status, i.Reason, len(got), i.Replicas)
		}
		return nil
	})
	for slot := range 2 {
		f.eventually(30*time.Second, fmt.Sprintf("replica %d to answer", slot), func() error { return f.checkAnswers(u, slot) })
	}
}

// namesInGuests resolves names through the C library of both guests.
func (f *fleet) namesInGuests(t *testing.T, u user) {
	const name = "hello-server.dev.formation.cloud"
	for slot := range 2 {
		f.eventually(2*time.Minute, "names to resolve in the guest", func() error {
			var want []string
			for _, r := range u.instance("hello-server").Replicas {
				if r.Address == nil || r.Address6 == nil {
					return fmt.Errorf("replica %d has no address", r.Slot)
				}
				want = append(want, *r.Address, *r.Address6)
			}
			out, talk, code := u.run("ssh", fmt.Sprintf("bigdog@hello-server/%d", slot), "--",
				"getent ahosts "+name+" | cut -d' ' -f1 | sort -u; getent hosts "+want[0])
			lines := strings.Split(strings.TrimSpace(out), "\n")
			got := lines[:len(lines)-1]
			slices.Sort(got)
			slices.Sort(want)
			if code != 0 || !slices.Equal(got, want) || !strings.HasSuffix(lines[len(lines)-1], "."+name) {
				return fmt.Errorf("exit %d, %q, want %q\n%s", code, out, want, talk)
			}
			return nil
		})
	}
}

// guestFacts inspects a guest from inside, with stock OpenSSH.
func guestFacts(t *testing.T, u user) {
	facts := []struct{ name, script, want string }{
		{"user", "id -un", "bigdog"},
		{"id", "id | grep -o '(bigdog)' | head -n 1", "(bigdog)"},
		{"groups", "id -nG | tr ' ' '\\n' | grep -x sudo", "sudo"},
		{"cores", "nproc", "1"},
		{"memory", "cd /sys/devices/system/memory && n=0 && for b in memory*/online; do n=$((n + $(cat $b))); done && echo $((n * 0x$(cat block_size_bytes)))", "536870912"},
		{"disk", "cat /sys/block/vd*/size | grep -x 10485760", "10485760"},
		{"ENV", "echo $GREETING", "hallo"},
		{"--env", "echo $MODE", "e2e"},
		{"ENV of a login shell", "bash -lc 'echo $GREETING'", "hallo"},
		{"files", "ls /app", "hello.py"},
	}
	var script, want strings.Builder // one login for all, because each takes an emulated guest seconds
	for _, c := range facts {
		fmt.Fprintf(&script, "echo '%s:'; (%s)\n", c.name, c.script)
		fmt.Fprintf(&want, "%s:\n%s\n", c.name, c.want)
	}
	if out, talk, code := u.run("ssh", "bigdog@hello-server", "--", script.String()); code != 0 || out != want.String() {
		t.Errorf("the guest says, with exit %d:\n%s%s\nwant:\n%s", code, out, talk, want.String())
	}
	if out := u.must("ssh", "hello-server", "--", "id -un"); strings.TrimSpace(out) != "bigdog" {
		t.Errorf("the default user is %q, want the pack's first", out)
	}
	if _, _, code := u.run("ssh", "bigdog@hello-server/1", "--", "exit 7"); code != 7 {
		t.Errorf("form ssh exited with %d, want the remote command's 7", code)
	}
	if out, talk, code := u.run("manage", "exec", "hello-server/0", "--", "sh", "-c", "cat /etc/hostname; exit 3"); code != 3 || out == "" {
		t.Errorf("exec: %q, exit %d, want 3\n%s", out, code, talk)
	}
}

// pickHost returns a ready replica and its node.
func (f *fleet) pickHost(u user, not ...*member) (*member, api.Replica) {
	f.t.Helper()
	for _, r := range readyReplicas(u.instance("hello-server"), nil) {
		if m := f.memberOf(r.Node.String()); !slices.Contains(not, m) {
			return m, r
		}
	}
	f.t.Fatal("no ready replica runs on a suitable node")
	return nil, api.Replica{}
}

// readopt kills only one formd. Its VM keeps running, and the next formd adopts it without a
// reboot.
func (f *fleet) readopt(t *testing.T, u user) {
	m, r := f.pickHost(u, f.nodes[1]) // not the entry node, which the test uses
	replica := fmt.Sprintf("hello-server/%d", r.Slot)
	boot := func() string {
		out, talk, code := u.run("manage", "exec", replica, "--", "cat", "/proc/sys/kernel/random/boot_id")
		if code != 0 {
			return "?" + talk
		}
		return strings.TrimSpace(out)
	}
	before, vms := boot(), m.findProcesses("qemu-system")
	if hasRealVMs(t) && len(vms) != 1 {
		t.Fatalf("the node runs %d VMs, want 1", len(vms))
	}
	m.kill()
	if left := m.findProcesses("qemu-system"); !slices.Equal(left, vms) {
		t.Fatalf("after formd was killed the VM processes are %v, want %v", left, vms)
	}
	m.run()
	f.eventually(2*time.Minute, "the replica to answer again", func() error { return f.checkAnswers(u, r.Slot) })
	if left := m.findProcesses("qemu-system"); !slices.Equal(left, vms) {
		t.Errorf("after formd restarted the VM processes are %v, want %v", left, vms)
	}
	if after := boot(); hasRealVMs(t) && after != before {
		t.Errorf("the VM was rebooted: boot %s, was %s", after, before)
	}
	f.bothAnswer(t, u, nil)
}

// takeover crashes a whole node. Another node runs its replica, and the first stops the surplus
// when it returns. No public request fails.
func (f *fleet) takeover(t *testing.T, site *site) {
	entry := f.nodes[1]
	u := f.via(entry)
	dead, _ := f.pickHost(u, entry)
	before := u.instance("hello-server").Replicas
	asked := site.keepRequesting(t)
	dead.crash()
	begun := time.Now()
	f.bothAnswer(t, u, dead)
	asked()
	t.Logf("the dead node's replica answered from another node after %.1f s", time.Since(begun).Seconds())
	f.checkAddressesStay(u, before)
	dead.run()
	f.eventually(5*time.Minute, "the surplus replica to stop after the node returned", func() error {
		i := u.instance("hello-server")
		if n := len(i.Replicas); n != 2 {
			return fmt.Errorf("%d replicas: %+v", n, i.Replicas)
		}
		vms := 0
		for _, m := range f.nodes {
			vms += len(m.findProcesses("qemu-system"))
		}
		if vms != 2 && os.Getenv("FORMATION_DRIVER") != "fake" {
			return fmt.Errorf("%d VMs run, want 2", vms)
		}
		return nil
	})
	f.bothAnswer(t, u, nil)
}

// checkAddressesStay has each of the two replicas connect to the addresses that the other had
// before a move, from the addresses that it had itself.
func (f *fleet) checkAddressesStay(u user, before []api.Replica) {
	const connect = `import socket, sys
for at in sys.argv[1:]: print(socket.create_connection((at, 22), 20).getsockname()[0])`
	for i, from := range before {
		to := before[1-i]
		f.eventually(2*time.Minute, "the replicas to have their earlier addresses", func() error {
			for _, r := range u.instance("hello-server").Replicas {
				if r.Slot == from.Slot && (stringOrEmpty(r.Address) != *from.Address || stringOrEmpty(r.Address6) != *from.Address6) {
					return fmt.Errorf("slot %d had %s, and has %s", r.Slot, *from.Address, stringOrEmpty(r.Address))
				}
			}
			if !hasRealVMs(f.t) {
				return nil
			}
			out, talk, _ := u.run("manage", "exec", fmt.Sprintf("hello-server/%d", from.Slot), "--", "python3", "-c", connect, *to.Address, *to.Address6)
			if want := *from.Address + "\n" + *from.Address6 + "\n"; out != want {
				return fmt.Errorf("slot %d connects from %q, want %q\n%s", from.Slot, out, want, talk)
			}
			return nil
		})
	}
}

// checkPackSurvives deletes the user's packs and kills the node that received them. A node that
// joins later must still get the pack.
func (f *fleet) checkPackSurvives(t *testing.T, builder *member) {
	must(t, os.RemoveAll(filepath.Join(f.home(), ".local", "share", "form")))
	builder.crash()
	fresh := f.start("--join", f.ticket, "--accept", "any")
	u := f.via(f.nodes[0])
	u.must("scale", "hello-server", "3", "--no-wait")
	f.eventually(bootTime, "three ready replicas without the builder", func() error {
		i := u.instance("hello-server")
		got := readyReplicas(i, builder)
		if len(got) != 3 {
			return fmt.Errorf("%s %s: %+v", i.Status, i.Reason, i.Replicas)
		}
		return nil
	})
	if got := u.instance("hello-server"); !slices.ContainsFunc(got.Replicas, func(r api.Replica) bool { return r.Ready && r.Node.String() == fresh.peer }) {
		t.Errorf("the new node runs no ready replica: %+v", got.Replicas)
	}
	for slot := range 3 {
		f.eventually(time.Minute, fmt.Sprintf("replica %d to answer", slot), func() error { return f.checkAnswers(u, slot) })
	}
}

// secretValue must not appear in any node's files or output.
const secretValue = "hunter2-9f1c-4e77"

func (f *fleet) haveSecret(t *testing.T, u user) {
	t.Helper()
	if !hasRealVMs(t) {
		return
	}
	for slot := range 2 {
		f.eventually(2*time.Minute, fmt.Sprintf("replica %d to have the secret", slot), func() error {
			out, talk, code := u.run("manage", "exec", fmt.Sprintf("hello-server/%d", slot), "--", "cat", "/run/secrets/DB_PASSWORD")
			if code != 0 || out != secretValue {
				return fmt.Errorf("exit %d: %q %s", code, out, talk)
			}
			return nil
		})
	}
}

// checkNoLeaks looks for the secret's value in the nodes' files and output.
func (f *fleet) checkNoLeaks(t *testing.T) {
	t.Helper()
	const most = 64 << 20 // skips images and disks; a guest's disk is checked from inside
	err := filepath.WalkDir(f.dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return ignoreGone(err)
		}
		info, err := d.Info()
		if err != nil || info.Size() > most {
			return ignoreGone(err)
		}
		b, err := os.ReadFile(path)
		for _, v := range []string{secretValue, base64.StdEncoding.EncodeToString([]byte(secretValue))} {
			if strings.Contains(string(b), v) {
				t.Errorf("the secret is in %s", path)
			}
		}
		return ignoreGone(err)
	})
	if err != nil {
		t.Error(err)
	}
	for _, m := range f.nodes {
		for _, pid := range m.findProcesses(secretValue) {
			t.Errorf("the secret is in the arguments of process %d", pid)
		}
	}
}

// ignoreGone is for files that a running node may remove at any time.
func ignoreGone(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}
