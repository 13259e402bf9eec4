//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// releasedPrograms returns a folder with the programs of the last release without copies.
func releasedPrograms(t *testing.T) string { return programsOf(t, "acb620b3") }

// programsOf returns a folder with the programs of a released commit.
func programsOf(t *testing.T, commit string) string {
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		t.Skipf("this checkout lacks the commit %s; its target runs this test after git fetch --unshallow", commit)
	}
	var talk strings.Builder
	build := exec.Command(repoRoot+"/scripts/released.sh", commit)
	build.Stderr = &talk
	out, err := build.Output()
	if err != nil {
		t.Fatalf("build %s: %v\n%s", commit, err, &talk)
	}
	return strings.TrimSpace(string(out))
}

const upgradeFormfile = `NAME db
MEM 256M
DISK 1G
VOLUME /data 1G
COPY app.sh /app/
HEALTHCHECK --interval=1s CMD test -e /run/up
ENTRYPOINT ["sh", "/app/app.sh"]
`

// TestE2EUpgrade mixes the released programs with today's. A VM that the released formd started
// keeps running through the upgrade, and its checkpoints and backups restore. The steps build on
// each other, and the first failure ends the test.
func TestE2EUpgrade(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("SKIP: needs a real guest that outlives its formd")
	}
	released := releasedPrograms(t)
	f := emptyFleet(t)
	today := f.bin
	f.bin = released
	node := f.start("--accept", "any")
	f.ticket = strings.TrimSpace(f.as(node).must("net", "invite"))
	oldForm, newForm := f.via(node), f.via(node)
	newForm.form = filepath.Join(today, "form")
	dir, files := t.TempDir(), t.TempDir()
	oldBackup, mixedBackup := filepath.Join(files, "old.backup"), filepath.Join(files, "mixed.backup")

	in := func(u user, script string) string {
		return strings.TrimSpace(u.must("manage", "exec", "db", "--", "sh", "-c", script))
	}
	write := func(u user, row string) { in(u, "echo "+row+" >/data/row; sync") }
	has := func(u user, row string) {
		f.t.Helper()
		if got := in(u, "cat /data/row /run/secrets/TOKEN"); got != row+"\n"+secretValue {
			f.t.Fatalf("the guest has %q, want the row %q and its secret", got, row)
		}
	}
	ship := func(u user, release string, flags ...string) {
		must(f.t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte(upgradeFormfile), 0o644))
		must(f.t, os.WriteFile(filepath.Join(dir, "app.sh"), []byte("echo "+release+"; touch /run/up; exec sleep infinity\n"), 0o644))
		u.with(secretValue).must(append([]string{"ship", dir, "--wait", "--timeout", bootTime.String()}, flags...)...)
	}
	reads := func(u user, release string) {
		f.t.Helper()
		for command, want := range map[string]string{
			"status db": api.StatusSuccess, "ls": "db", "logs db": release, "events db": "db/0", "secret ls db": "TOKEN",
			"checkpoint ls db": "first", "manage inspect db": "db", "manage explain db": "db", "node ls --json": node.peer,
		} {
			if out := u.must(strings.Fields(command)...); !strings.Contains(out, want) {
				f.t.Errorf("form %s does not print %q:\n%s", command, want, out)
			}
		}
	}

	f.step("the released programs run an app", func(t *testing.T) {
		oldForm.must("kit", "init", "--yes", "--no-password", "--ticket", f.ticket)
		oldForm.must("base", "import", requireEnv(t, "FORMATION_BASE"))
		ship(oldForm, "release-1", "--secret", "TOKEN")
		write(oldForm, "one")
		oldForm.must("checkpoint", "create", "db", "first")
		write(oldForm, "two")
		oldForm.must("backup", "db", "-o", oldBackup)
	})
	f.step("new form, released formd", func(*testing.T) {
		reads(newForm, "release-1")
		write(newForm, "three")
		newForm.must("backup", "db", "-o", mixedBackup)
		ship(newForm, "release-2")
		has(newForm, "three")
		newForm.must("restore", oldBackup, "--yes")
		has(newForm, "two")
	})
	f.step("the VM keeps running through the upgrade", func(t *testing.T) {
		const bootID = "cat /proc/sys/kernel/random/boot_id"
		write(oldForm, "four")
		boot, vms := in(oldForm, bootID), node.findProcesses("qemu-system")
		node.kill() // SIGTERM would stop the VMs of a test's node
		f.bin = today
		node.run()
		f.eventually(bootTime, "the new formd to adopt the VM", func() error {
			if i := newForm.instance("db"); len(readyReplicas(i, nil)) != 1 {
				return fmt.Errorf("%s: %s", i.Status, i.Reason)
			}
			if _, talk, code := newForm.run("manage", "exec", "db", "--", "true"); code != 0 {
				return fmt.Errorf("exit %d: %s", code, talk)
			}
			return nil
		})
		newForm.must("checkpoint", "create", "db", "upgraded") // through the released shim
		reads(newForm, "release-2")
		has(newForm, "four")
		if now := node.findProcesses("qemu-system"); in(newForm, bootID) != boot || len(vms) == 0 || !slices.Contains(now, slices.Max(vms)) {
			t.Errorf("the VM was restarted: its processes were %v, and are %v", vms, now)
		}
	})
	f.step("a limited key is refused, with either form", func(t *testing.T) {
		ci := oldForm
		ci.extra = append(slices.Clone(ci.extra), "FORM_KEY_FILE="+filepath.Join(files, "ci.key"))
		ci.must("key", "new", "--no-password")
		key := regexp.MustCompile(`12D3\w+`).FindString(ci.must("key", "show"))
		oldForm.must("key", "device", "add", key, "--name", "ci")
		ci.extra = append(ci.extra, "FORM_OWNER="+oldForm.instance("db").Owner.String(), "FORM_AGENT=off")
		for _, ci.form = range []string{oldForm.form, newForm.form} {
			reads(ci, "release-2")
			for _, command := range []string{"manage exec db -- cat /run/secrets/TOKEN", "checkpoint rm db first", "proxy db 22", "backup db -o -", "ssh db -- id"} {
				isOld := ci.form == oldForm.form
				if isOld && strings.HasPrefix(command, "ssh") {
					continue // it exits with the code of ssh
				}
				hint := "\nhint: use the owner's key"
				if isOld && !strings.HasPrefix(command, "manage exec") {
					hint = "\nhint: " // it has its own hints for checkpoints
				}
				out, talk, code := ci.run(strings.Fields(command)...)
				if code != api.ExitNotAllowed || out != "" || !strings.Contains(talk, "limited key") || !strings.Contains(talk, hint) {
					t.Errorf("%s %s: exit %d, %q\n%s", ci.form, command, code, out, talk)
				}
			}
		}
		if out := oldForm.must("events", "db"); !strings.Contains(out, "refused to let the limited key "+key+" (ci) run cat in db/0") {
			t.Errorf("the released form does not show the refusal:\n%s", out)
		}
	})
	f.step("old checkpoints and backups restore", func(*testing.T) {
		for _, c := range []struct {
			row  string
			args []string
		}{
			{"one", []string{"checkpoint", "restore", "db", "first"}},
			{"four", []string{"checkpoint", "restore", "db", "upgraded"}},
			{"two", []string{"restore", oldBackup}},
			{"three", []string{"restore", mixedBackup}},
		} {
			newForm.must(append(c.args, "--yes")...)
			has(newForm, c.row)
		}
	})
	f.step("released form, new formd", func(*testing.T) {
		ship(oldForm, "release-3")
		reads(oldForm, "release-3")
		write(oldForm, "five")
		oldForm.must("backup", "db", "-o", filepath.Join(files, "last.backup"))
		write(oldForm, "six")
		oldForm.must("restore", filepath.Join(files, "last.backup"), "--yes")
		has(oldForm, "five")
		oldForm.must("rm", "--yes", "db")
	})
}
