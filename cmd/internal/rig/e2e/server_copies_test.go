//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// checkpointBytes returns the space that a checkpoint needs on its node.
func (u user) checkpointBytes(instance, name string) uint64 {
	var list []client.NodeDisk
	must(u.f.t, json.Unmarshal([]byte(u.must("checkpoint", "ls", instance, "--json")), &list))
	return list[slices.IndexFunc(list, func(d client.NodeDisk) bool { return d.Name == name })].Used
}

// TestE2EServerCopies: the copies of a server have all its files, and none that it has deleted.
func TestE2EServerCopies(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, file := emptyFleet(t), filepath.Join(t.TempDir(), "box.backup")
	f.startNodes(1)
	u := f.as(f.nodes[0])
	u.setUp()
	u.must("new", "box")
	sh := func(name, script string) string {
		return u.must("manage", "exec", "-u", "root", name, "--", "sh", "-ec", script)
	}
	// The pattern is longer than gzip's window.
	const fill = "head -c 1M /dev/urandom >/run/m; for to in /srv/big /home/big; do cat $(yes /run/m | head -200) >$to; done; sync; "
	const remove, limit = "rm /srv/big /home/big", 20 << 20
	staysSmall := func(name string) {
		t.Helper()
		u.must("checkpoint", "create", "box", name)
		u.must("backup", "box", "-o", file, "--no-base")
		saved, sent := u.checkpointBytes("box", name), imagetest.Must(os.Stat(file)).Size()
		t.Logf("RESULT: %s: the checkpoint has %d KiB, the backup %d KiB", name, saved>>10, sent>>10)
		if saved > limit || sent > limit {
			t.Errorf("%s: a copy has deleted data", name)
		}
	}
	sh("box", "useradd -m deploy; echo site >/srv/index; echo kept >/root/note; "+fill+remove)
	staysSmall("first")
	sh("box", fill)
	u.must("checkpoint", "create", "box", "full")
	sh("box", remove)
	staysSmall("later")

	const identity, files = "cat /etc/machine-id; ssh-keyscan -t ed25519 127.0.0.1 2>/dev/null", "cat /srv/index /root/note; id -un deploy; hostname"
	original := strings.Split(sh("box", identity), "\n")
	sh("box", "rm /srv/index /root/note")
	u.must("manage", "stop", "box")
	u.must("wait", "box", "--for", "stopped")
	u.must("checkpoint", "restore", "box", "later") // which starts it
	u.must("clone", "box", "box2")
	for _, name := range []string{"box", "box2"} {
		if got := sh(name, files); got != "site\nkept\ndeploy\n"+name+"\n" {
			t.Errorf("%s has %q", name, got)
		}
		for n, line := range strings.Split(sh(name, identity), "\n")[:2] {
			if line == "" || (line == original[n]) != (name == "box") {
				t.Errorf("%s is identified by %q, and the original was by %q", name, line, original[n])
			}
		}
	}
	sh("box2", "getent hosts box") // it has joined the mesh
	u.must("rm", "box2")
	u.must("manage", "disk", "erase", "box2")

	sh("box", fill+remove)
	vm := appspec.VMID(u.instance("box").ID, 0)
	f.eventually(5*time.Minute, "the node to get the space back", func() error {
		for _, dir := range []string{vm, ".volumes/" + vm} {
			info := imagetest.Must(os.Stat(filepath.Join(f.nodes[0].dir, "data", "vms", dir, "disk.raw")))
			if used := info.Sys().(*syscall.Stat_t).Blocks * 512; used > 2*limit {
				return fmt.Errorf("%s has %d MiB", dir, used>>20)
			}
		}
		return nil
	})
	sh("box", fill+remove)
	u.must("manage", "stop", "box")
	f.eventually(5*time.Minute, "the stop", func() error {
		if r := u.instance("box").Replicas[0]; r.Phase != "stopped" {
			return fmt.Errorf("it is %s", r.Phase)
		}
		return nil
	})
	staysSmall("stopped")
}
