//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// The command of a service with variables is a secret, so its app cannot start without them.
const keepCompose = `name: keep
services:
  db:
    build: ./app
    command: ["/bin/busybox", "httpd", "-f", "-p", "8000", "-h", "/data"]
    environment: {PASSWORD: tulip-42}
    volumes: ["rows:/data"]
    ports: ["8000"]
    mem_limit: 192m
volumes: {rows: }
`

// keeper is a compose database on two nodes, with a backup of one note.
type keeper struct {
	user
	t      *testing.T
	backup string
}

func newKeeper(t *testing.T) keeper {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := emptyFleet(t), t.TempDir()
	f.templates = true
	f.startNodes(2)
	k := keeper{f.as(f.nodes[0]), t, filepath.Join(dir, "db.backup")}
	k.extra = append(k.extra, "COMPOSE_FILE="+filepath.Join(dir, "compose.yaml"))
	k.setUp()
	writeProjectFile(t, filepath.Join(dir, "compose.yaml"), keepCompose)
	writeProjectFile(t, filepath.Join(dir, "app/Dockerfile"), "FROM scratch\nCOPY busybox /bin/busybox\n")
	must(t, os.WriteFile(filepath.Join(dir, "app/busybox"), imagetest.Must(os.ReadFile("/bin/busybox")), 0o755))
	k.must("up", "-d")
	k.write("important")
	k.must("manage", "exec", "keep-db", "--", "/bin/busybox", "sh", "-ec", "echo edited >/setting; "+
		"b=/bin/busybox; for to in /big /data/big; do $b cat $b $b $b $b $b $b $b $b >$to; done; $b sync; $b rm /big /data/big")
	k.must("backup", "keep-db", "-o", k.backup, "--no-base")
	if size := imagetest.Must(os.Stat(k.backup)).Size(); size > 3*imagetest.Must(os.Stat("/bin/busybox")).Size() {
		t.Errorf("the backup has %d KiB, so it contains deleted data", size>>10)
	}
	return k
}

func (k keeper) write(note string) {
	k.must("manage", "exec", "keep-db", "--", "/bin/busybox", "sh", "-c", "echo "+note+" >/data/note; /bin/busybox sync")
}

// serves fails unless the app itself answers with the note, and no node has other volumes for it.
func (k keeper) serves(name string) {
	k.t.Helper()
	if got := k.must("manage", "exec", name, "--", "/bin/busybox", "wget", "-qO-", "http://127.0.0.1:8000/note"); got != "important\n" {
		k.t.Fatalf("%s serves the note %q", name, got)
	}
	if got := k.must("manage", "exec", name, "--", "/bin/busybox", "cat", "/setting"); got != "edited\n" {
		k.t.Errorf("%s has %q on its disk", name, got)
	}
	if disks := k.must("manage", "disk", "ls", name); strings.Contains(disks, "unused volumes") {
		k.t.Errorf("%s has left its volumes:\n%s", name, disks)
	}
}

// restoreWith runs form restore, and calls atLine with each line of its messages.
func (k keeper) restoreWith(atLine func(n int, form *os.Process)) (lines int, err error) {
	ctx, cancel := context.WithTimeout(k.t.Context(), 10*time.Minute)
	defer cancel()
	cmd := k.command(ctx, k.form, "restore", k.backup)
	talk := imagetest.Must(cmd.StderrPipe())
	must(k.t, cmd.Start())
	for sc := bufio.NewScanner(talk); sc.Scan(); {
		k.t.Log(sc.Text())
		lines++
		atLine(lines, cmd.Process)
	}
	return lines, cmd.Wait()
}

// killVMs kills the processes of VMs that have word in their command line.
func (k keeper) killVMs(word string) {
	for _, m := range k.f.nodes {
		for _, pid := range m.findProcesses(word) {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				k.t.Errorf("kill %d: %v", pid, err)
			}
		}
	}
}

// TestE2ERestore: a lost compose database comes back from its backup alone, and also while form up
// runs beside the restore. Its clone starts too.
func TestE2ERestore(t *testing.T) {
	k := newKeeper(t)
	k.must("down", "-v")
	k.must("restore", k.backup)
	k.serves("keep-db")

	k.must("clone", "keep-db", "keep-test")
	k.serves("keep-test")
	k.must("rm", "keep-test")

	k.must("down", "-v")
	var up *exec.Cmd
	_, err := k.restoreWith(func(n int, _ *os.Process) {
		if _, _, code := k.run("status", "keep-db"); up == nil && code != 3 {
			up = k.command(t.Context(), k.form, "up", "-d")
			up.Stderr = t.Output()
			must(t, up.Start())
		}
	})
	if err != nil || up == nil {
		t.Fatalf("form restore beside form up: %v", err)
	}
	must(t, up.Wait())
	k.serves("keep-db")
}

// TestE2ERestoreSurvivesKills kills one program at each message of a restore, into a new instance and
// into one that runs.
func TestE2ERestoreSurvivesKills(t *testing.T) {
	testtier.NeedAll(t)
	k := newKeeper(t)
	for what, kill := range map[string]func(form *os.Process){
		"form":     func(form *os.Process) { _ = form.Kill() }, // it may have ended
		"the shim": func(*os.Process) { k.killVMs("\x00vm\x00") },
		"QEMU":     func(*os.Process) { k.killVMs("qemu-system") },
		"formd": func(*os.Process) {
			for _, m := range k.f.nodes {
				m.kill()
				m.run()
			}
		},
	} {
		t.Run(what, func(t *testing.T) {
			mine, own := *k.f, k // report failures on this subtest
			mine.t, own.t, own.f = t, t, &mine
			for _, exists := range []bool{false, true} {
				for step := 1; own.restoreWithKill(exists, step, kill); step++ {
				}
			}
		})
	}
}

// restoreWithKill calls kill at a restore's message number step, and reports whether there were so
// many. A restore that fails is repeated.
func (k keeper) restoreWithKill(exists bool, step int, kill func(form *os.Process)) (reached bool) {
	if exists {
		k.write("later")
	} else {
		k.must("down", "-v")
	}
	lines, err := k.restoreWith(func(n int, form *os.Process) {
		if n == step {
			kill(form)
		}
	})
	k.t.Logf("RESULT: killed at message %d of %d (the instance exists: %v): %v", step, lines, exists, err)
	succeeds := func(args ...string) func() error {
		return func() error {
			if _, talk, code := k.run(args...); code != 0 {
				return fmt.Errorf("exit %d: %s", code, talk)
			}
			return nil
		}
	}
	if err != nil {
		k.f.eventually(10*time.Minute, "the repeated restore", succeeds("restore", k.backup))
	}
	// A kill at the last message may hit the app after the restore has seen it ready.
	k.f.eventually(5*time.Minute, "the app", succeeds("manage", "exec", "keep-db", "--", "/bin/busybox", "wget", "-qO-", "http://127.0.0.1:8000/note"))
	k.serves("keep-db")
	return lines >= step
}
