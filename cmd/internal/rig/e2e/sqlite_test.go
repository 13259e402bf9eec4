//go:build e2e

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestE2ESQLiteKeepsItsLastCommit kills a VM right after SQLite has committed with its default settings, on the disk and
// in a volume. The VM has no copies, so no sync of its agent can save the commit by chance.
func TestE2ESQLiteKeepsItsLastCommit(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := newFleet(t, 1), t.TempDir()
	u := f.as(f.nodes[0])
	u.setUp()
	writeProjectFile(t, filepath.Join(dir, "Formfile"), `NAME db
MEM 256M
REPLICATE off
NOCOPY
INSTALL sqlite3
VOLUME /data 1G
HEALTHCHECK --interval=1s CMD true
ENTRYPOINT ["sleep", "infinity"]
`)
	u.must("ship", dir, "--timeout", "10m")
	inBoth := func(sql string) []string {
		return []string{"manage", "exec", "root@db", "--", "sh", "-ec", `for db in /srv/db /data/db; do sqlite3 $db "$0"; done`, sql}
	}
	u.must(inBoth("create table rows (n)")...)
	for round := 1; round <= 3; round++ {
		qemu := f.nodes[0].findProcesses("qemu-system")
		if len(qemu) == 0 {
			t.Fatal("no QEMU runs")
		}
		u.must(inBoth(fmt.Sprintf("insert into rows values (%d)", round))...)
		for _, pid := range qemu {
			must(t, syscall.Kill(pid, syscall.SIGKILL))
		}
		var counts string
		f.eventually(bootTime, "the VM to run again", func() error {
			out, talk, code := u.run(inBoth("select count(*) from rows")...)
			counts = strings.Join(strings.Fields(out), " and ")
			if code != 0 {
				return fmt.Errorf("exit %d: %s", code, talk)
			}
			return nil
		})
		if want := fmt.Sprint(round, " and ", round); counts != want {
			t.Fatalf("after kill %d, the disk and the volume have %s rows, want %s", round, counts, want)
		}
	}
}
