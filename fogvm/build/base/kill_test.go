package base

import (
	"crypto/ed25519"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// mmdebstrap dies with a killed build. The next build removes only the dead build's files.
func TestKilled(t *testing.T) {
	const workEnv = "FORMATION_TEST_KILLED"
	if work := os.Getenv(workEnv); work != "" {
		key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		_, _, err := Build(t.Context(), Options{WorkDir: work, Store: &fakeStore{}, Key: key, Epoch: epoch})
		t.Fatalf("the build returned before it was killed: %v", err)
	}
	work, bin := t.TempDir(), t.TempDir()
	runs, ended := filepath.Join(bin, "runs"), filepath.Join(bin, "ended")
	script := "#!/bin/sh\ntrap 'touch " + ended + "; exit 1' TERM\ntouch " + runs + "\nwhile :; do sleep 0.1; done\n"
	must(t, os.WriteFile(filepath.Join(bin, "mmdebstrap"), []byte(script), 0o755))
	cmd := exec.Command(os.Args[0], "-test.run=^TestKilled$", "-test.count=1")
	cmd.Env = append(os.Environ(), workEnv+"="+work, "PATH="+bin+":"+os.Getenv("PATH"), "TMPDIR="+t.TempDir())
	must(t, cmd.Start())
	exists := func(name string) func() bool {
		return func() bool { _, err := os.Stat(name); return err == nil }
	}
	testwait.Until(t, 30*time.Second, "mmdebstrap runs", exists(runs))
	mine := func() int {
		w, err := newWorkDir(t.Context(), work)
		if err != nil {
			t.Fatal(err)
		}
		list, err := os.ReadDir(work)
		if err != nil {
			t.Fatal(err)
		}
		if err := w.remove(); err != nil {
			t.Fatal(err)
		}
		return len(list)
	}
	if n := mine(); n != 2 {
		t.Errorf("%d work folders while another build is running, want 2", n)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil {
		t.Fatal("the killed build exited successfully")
	}
	testwait.Until(t, 30*time.Second, "mmdebstrap has cleaned up", exists(ended))
	testwait.Until(t, 30*time.Second, "the folder of the killed build is gone", func() bool { return mine() == 1 })
}
