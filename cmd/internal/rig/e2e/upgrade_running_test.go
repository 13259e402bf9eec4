//go:build e2e

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// Three nodes of bac285a6 are upgraded one by one under three VMs: counter writes to a volume, box is isolated, and
// shop declares nothing and has a file beside its code. None restarts, and box stays isolated. The file then survives a
// release and a deletion, and the volume survives its host, whose shim is still the released one.
// TestE2ERollingUpgrade tries more verbs on fake VMs.
func TestE2EUpgradeUnderARunningVM(t *testing.T) {
	testtier.NeedAll(t) // its first run compiles the released commit, with all of its libraries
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
	shopDir := t.TempDir()
	var shopBoot string
	// checkShop returns the boot ID of shop.
	checkShop := func(u user, version string) string {
		f.eventually(bootTime, "shop to answer", func() error { return u.try("exec", "shop", "--", "true") })
		if got := u.must("exec", "shop", "--", "cat", "/app/shop.db", "/app/version"); got != "order\n"+version {
			f.t.Fatalf("shop has the data and version %q, want its order and version %s", got, version)
		}
		return u.must("exec", "shop", "--", "cat", "/proc/sys/kernel/random/boot_id")
	}
	f.step("and an app that writes beside its code", func(t *testing.T) {
		writeProjectFile(t, filepath.Join(shopDir, "Formfile"), "NAME shop\nMEM 256M\nCOPY version /app/\nHEALTHCHECK CMD true\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
		writeProjectFile(t, filepath.Join(shopDir, "version"), "1")
		oldForm.must("ship", shopDir, "--replicas", "1", "--wait", "--timeout", bootTime.String())
		oldForm.must("exec", "-u", "root", "shop", "--", "sh", "-ec", "echo order >/app/shop.db; sync")
		shopBoot = checkShop(oldForm, "1")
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
			if checkBox(f.as(m)) != boxBoot || checkShop(f.as(m), "1") != shopBoot {
				t.Fatal("box or shop has restarted")
			}
		})
	}
	f.step("the file beside the code survives a release with other files", func(t *testing.T) {
		writeProjectFile(t, filepath.Join(shopDir, "version"), "2")
		f.as(holder).must("ship", shopDir, "--timeout", bootTime.String())
		checkShop(f.as(holder), "2")
	})
	f.step("and the deletion of its app", func(t *testing.T) {
		u := f.as(holder)
		u.must("rm", "--yes", "shop")
		u.must("restore", "--deleted", "shop", "--timeout", bootTime.String())
		checkShop(u, "2")
		u.must("rm", "--yes", "shop")
	})
	f.step("the isolated app restarts with its file and its fence", func(t *testing.T) {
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
