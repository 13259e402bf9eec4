//go:build e2e

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EConfidentialLockedCrash: the owner of a locked release learns its exit code, even if nodes undo it.
func TestE2EConfidentialLockedCrash(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	f, u, flags := newConfidentialFleet(t, 1)
	dir := t.TempDir()
	ship := func(script string, more ...string) string {
		must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME vault\nCONFIDENTIAL locked\nMEM 320M\nNOCOPY\nENTRYPOINT [\"sh\", \"-c\", \""+script+"\"]\n"), 0o644))
		out, talk, _ := u.run(append(append([]string{"ship", dir, "--replicas", "1", "--wait"}, flags...), more...)...)
		return out + talk
	}
	expect := func(got, want string) {
		t.Helper()
		t.Log(got)
		if !strings.Contains(got, want) || strings.Contains(got, "output-42") {
			t.Fatalf("want %q, and not the app's output", want)
		}
	}
	const crash = "echo output-$((6*7)); exit 3"
	password := func(value string) string {
		file := filepath.Join(t.TempDir(), "password")
		must(t, os.WriteFile(file, []byte(value), 0o600))
		return "--secret=PASSWORD=" + file
	}
	// The app is ready only with its variable, of which the Formfile has only the end.
	expect(ship("case $MODE in *-in-full) exec sleep infinity;; esac; exit 9", password("old"), "--env", "MODE=variable-in-full"), "SUCCESS")
	// With a changed secret, form awaits the nodes' verdict before it waits for the app.
	expect(ship(crash, password("new")), "replica 0 reported: entrypoint exited with code 3")
	expect(ship("echo output-$((6*7)); kill -SEGV $$", "--no-rollback"), "replica 0 reports: entrypoint was killed by signal 11")
	f.searchHosts("entrypoint exited with an error", []byte("exited with code 3"), []byte("by signal 11"), []byte("output-42"), []byte("variable-in-full"))
}
