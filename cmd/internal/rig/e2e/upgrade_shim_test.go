//go:build e2e

package e2e

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// A VM that an earlier release has started survives the upgrade to bac285a6. Today's formd restarts it once, and the
// guest keeps what it has not flushed yet, on both disks.
func TestE2EUpgradeRestartsAnOutdatedShimOnce(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	for _, commit := range []string{"acb620b3", "0381f0be"} {
		t.Run(commit, func(t *testing.T) {
			f, dir := emptyFleet(t), t.TempDir()
			today := f.bin
			f.bin = programsOf(t, commit)
			node := f.startNodes(1).nodes[0]
			inGuest := func(script string) (out string) {
				u := f.as(node)
				f.eventually(bootTime, "the guest to answer", func() error { return u.try("manage", "exec", "diary", "--", "true") })
				return u.must("manage", "exec", "-u", "root", "diary", "--", "sh", "-ec", script)
			}
			upgradeTo := func(programs string) {
				node.kill() // SIGTERM would stop the VMs of a test's node
				f.bin = programs
				node.run()
			}
			countRestarts := func() int {
				return strings.Count(f.as(node).must("events", "diary"), "restarts the VM of diary/0 once")
			}
			const bootID = "cat /proc/sys/kernel/random/boot_id"

			f.as(node).setUp()
			writeProjectFile(t, filepath.Join(dir, "Formfile"), "NAME diary\nMEM 256M\nNOCOPY\nVOLUME /data 1G\nHEALTHCHECK CMD true\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
			f.as(node).must("ship", dir, "--wait", "--timeout", bootTime.String())
			first := inGuest(bootID)
			upgradeTo(programsOf(t, lastRelease))
			if inGuest("echo disk >/etc/note; echo volume >/data/note; "+bootID) != first {
				t.Fatalf("%s has restarted the VM", lastRelease)
			}

			upgradeTo(today)
			f.eventually(bootTime, "the event of the restart", func() error {
				if countRestarts() == 0 {
					return errors.New("the history lacks it")
				}
				return nil
			})
			second := inGuest(bootID)
			if notes := inGuest("cat /etc/note /data/note"); second == first || notes != "disk\nvolume\n" {
				t.Fatalf("the guest has the notes %q; it has restarted: %v", notes, second != first)
			}

			upgradeTo(today)
			if inGuest(bootID) != second || countRestarts() != 1 {
				t.Error("the VM has restarted again")
			}
		})
	}
}
