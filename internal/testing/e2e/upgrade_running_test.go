//go:build e2e

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// Three nodes of bac285a6 are upgraded one by one under two VMs: one writes to a volume, and the other is isolated
// and has a file on its disk. Neither restarts, and the second stays isolated. The volume then survives its host, whose
// shim is still the released one. TestE2ERollingUpgrade tries more verbs on fake VMs.
func TestE2EUpgradeUnderARunningVM(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := emptyFleet(t), t.TempDir()
	today, app := f.bin, fileCounter("counter", "/data")
	f.bin = programsOf(t, lastRelease)
	f.startNodes(3, "--takeover-delay", "2s")
	oldForm := f.as(f.nodes[0])
	inGuest := func(u user, script string) string {
		return u.must("manage", "exec", "-u", "root", app.name, "--", "sh", "-ec", script)
	}
	const identify = "cat /proc/sys/kernel/random/boot_id /run/secrets/TOKEN"
	var (
		holder    *member
		firstBoot string
		confirmed []int
	)
	write := func(u user, then func()) {
		confirmed = append(confirmed, u.writeUntil(app, (len(confirmed)+1)*1_000_000, 5, then)...)
	}

	f.step("the released programs run an app with copies", func(t *testing.T) {
		oldForm.setUp()
		writeProjectFile(t, filepath.Join(dir, "Formfile"), "NAME counter\nMEM 256M\nNOCOPY\nVOLUME /data 1G\nHEALTHCHECK CMD true\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
		oldForm.with(secretValue).must("ship", dir, "--secret", "TOKEN", "--wait=all", "--timeout", bootTime.String())
		holder, firstBoot = f.awaitCopies(app.name, nil, 2), inGuest(oldForm, identify)
		oldForm.must("checkpoint", "create", app.name, "released")
	})
	inBox := func(u user, script string) string {
		return u.must("exec", "-u", "root", "box", "--", "sh", "-ec", script)
	}
	var boxBoot string
	// checkBox returns the boot ID of box.
	checkBox := func(u user) string {
		f.eventually(bootTime, "box to answer", func() error { return u.try("exec", "box", "--", "true") })
		if note := inBox(u, "cat /etc/note"); note != "kept\n" {
			f.t.Fatalf("box has the note %q", note)
		}
		if links := inBox(u, "ls /sys/class/net"); strings.Contains(links, guestwire.MeshInterface) || !u.instance("box").Spec.Fence.Isolated {
			f.t.Fatalf("box is on the mesh:\n%s", links)
		}
		return inBox(u, "cat /proc/sys/kernel/random/boot_id")
	}
	f.step("and an isolated app without a volume", func(t *testing.T) {
		writeProjectFile(t, filepath.Join(dir, "Formfile"), "NAME box\nMEM 256M\nNOCOPY\nHEALTHCHECK CMD true\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
		oldForm.must("ship", dir, "--replicas", "1", "--isolated", "--wait", "--timeout", bootTime.String())
		inBox(oldForm, "echo kept >/etc/note; sync")
		boxBoot = checkBox(oldForm)
	})
	f.bin = today
	for _, m := range f.nodes {
		f.step("upgrade "+filepath.Base(m.dir), func(t *testing.T) {
			write(f.as(m), m.kill) // SIGTERM would stop the VMs of a test's node
			m.run()
			if now := f.awaitCopies(app.name, nil, 2); now != holder {
				t.Fatalf("the replica has moved to %s", now.dir)
			}
			f.eventually(bootTime, "the guest to answer", func() error { return f.as(m).try("exec", app.name, "--", "true") })
			for _, u := range []user{oldForm, f.as(m)} {
				if got := inGuest(u, identify); got != firstBoot {
					t.Fatalf("%s finds the boot and secret %q, want %q", u.form, got, firstBoot)
				}
			}
			f.checkKept(f.as(m), app, confirmed)
			if checkBox(f.as(m)) != boxBoot {
				t.Fatal("box has restarted")
			}
		})
	}
	f.step("the app without a volume restarts with its file and its fence", func(t *testing.T) {
		u := f.as(holder)
		u.must("restart", "box", "--wait", "--timeout", bootTime.String())
		if checkBox(u) == boxBoot {
			t.Error("box has not restarted")
		}
		u.must("update", "box", "--isolated=false", "--wait", "--timeout", bootTime.String())
		f.eventually(bootTime, "box to join the mesh", func() error {
			return u.try("exec", "box", "--", "ls", "/sys/class/net/"+guestwire.MeshInterface)
		})
		u.must("rm", "--yes", "box")
	})
	f.step("a standby takes over with the writes, the secret and the checkpoint", func(t *testing.T) {
		write(f.as(holder), holder.crash)
		newForm := f.as(f.awaitCopies(app.name, holder, 1))
		f.checkKept(newForm, app, confirmed)
		if got := inGuest(newForm, identify); got == firstBoot || !strings.HasSuffix(got, secretValue) {
			t.Errorf("the new guest has the boot and secret %q", got)
		}
		newForm.wantOutput("checkpoint ls "+app.name, "released")
	})
}
