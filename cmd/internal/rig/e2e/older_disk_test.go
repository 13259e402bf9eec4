//go:build e2e

package e2e

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EConfidentialOlderDisk: a host's volumes are set back. The owner moves the replica to its standby, and the
// former host gets the true data again.
func TestE2EConfidentialOlderDisk(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	f, u, flags := newConfidentialFleet(t, 2)
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME vault\nCONFIDENTIAL\nMEM 320M\nNOCOPY\nVOLUME /data 1G\nHEALTHCHECK CMD true\nENTRYPOINT [\"sleep\", \"infinity\"]\n"), 0o644))
	u.must(append([]string{"ship", dir, "--wait=all"}, flags...)...)
	holder := f.awaitCopies("vault", nil, 1)
	standby := f.nodes[1-slices.Index(f.nodes, holder)]
	sh := func(script string) string { return u.must("manage", "exec", "vault", "--", "sh", "-ec", script) }
	volumes, old := filepath.Join(holder.dir, "data", "vms", ".volumes", u.instance("vault").ID+"-0", "disk.raw"), filepath.Join(dir, "old")
	copyFile := func(from, to string) { must(t, exec.Command("cp", "--sparse=always", from, to).Run()) }
	sh("echo first >/data/diary; sync")
	copyFile(volumes, old)
	sh("echo second >/data/diary; sync")
	u.must("manage", "stop", "vault")
	f.eventually(bootTime, "the guest to stop", func() error {
		if r := u.instance("vault").Replicas[0]; r.Phase != "stopped" {
			return errors.New(r.Phase)
		}
		return nil
	})
	copyFile(old, volumes)

	u.run("manage", "start", "vault", "--no-wait")
	f.eventually(bootTime, "the guest to refuse its disk, and the status to offer a move", func() error {
		if out, talk, _ := u.run("status", "vault"); !u.instance("vault").HasCode(codes.OlderDisk) || !strings.Contains(talk, "form move vault") {
			return errors.New(out + talk)
		}
		return nil
	})
	for _, to := range []*member{standby, holder} {
		u.must("manage", "move", "vault", "--to", to.peer, "--wait", "--timeout", "20m")
		f.awaitCopies("vault", nil, 1)
		if got := sh("cat /data/diary"); got != "second\n" {
			t.Fatalf("%s has %q", filepath.Base(to.dir), got)
		}
	}
}
