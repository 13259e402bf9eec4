// Package release tests the scripts behind make release.
package release

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

var platforms = []string{"linux-amd64", "linux-arm64", "darwin-amd64", "darwin-arm64"}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return string(out)
}

func readText(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	must(t, err)
	return string(text)
}

func writeProgram(t *testing.T, dir, name, script string) {
	t.Helper()
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
}

// standIn is a release whose programs only print their version and platform.
type standIn struct{ dir, url string }

func newStandIn(t *testing.T, version string, isPublished bool) standIn {
	dir := filepath.Join(t.TempDir(), "my downloads")
	for _, platform := range platforms {
		writeProgram(t, dir, "form-"+platform, "echo "+version+" "+platform)
	}
	server := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(server.Close)
	args := []string{dir, version}
	if isPublished {
		args = append(args, server.URL)
	}
	run(t, ".", "./seal.sh", args...)
	return standIn{dir, server.URL}
}

// machine is a laptop whose PATH has only the folders tools and bin.
type machine struct {
	*testing.T
	tools, bin string
	shell      []string
}

func newMachine(t *testing.T, system, processor string, programs ...string) *machine {
	m := &machine{t, t.TempDir(), filepath.Join(t.TempDir(), "Ann's bin"), []string{"/bin/sh"}}
	writeProgram(t, m.tools, "uname", fmt.Sprintf(`[ $1 = -s ] && echo %s || echo %s`, system, processor))
	writeProgram(t, m.tools, "sysctl", "exit 1")
	for _, name := range append(strings.Fields("awk cat chmod dirname mkdir mktemp mv rm tr"), programs...) {
		path, err := exec.LookPath(name)
		if err != nil {
			t.Skipf("needs %s", name)
		}
		must(t, os.Symlink(path, filepath.Join(m.tools, name)))
	}
	return m
}

func newLinux(t *testing.T) *machine { return newMachine(t, "Linux", "x86_64", "curl", "sha256sum") }

// sh runs the machine's shell, and returns its output and its exit code.
func (m *machine) sh(stdin string, args ...string) (string, int) {
	cmd := exec.CommandContext(m.Context(), m.shell[0], append(m.shell[1:], args...)...)
	cmd.Dir, cmd.Stdin, cmd.Env = m.tools, strings.NewReader(stdin), []string{"PATH=" + m.tools + ":" + m.bin}
	out, err := cmd.CombinedOutput()
	if _, hasExited := errors.AsType[*exec.ExitError](err); !hasExited {
		must(m.T, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// pipe runs the install script as curl URL | sh does.
func (m *machine) pipe(r standIn, code int, says string, args ...string) {
	m.Helper()
	out, got := m.sh(readText(m.T, r.dir, "install.sh"), append([]string{"-s", "--", "--dir", m.bin}, args...)...)
	if got != code || !strings.Contains(out, says) || code == 0 && strings.Contains(out, "hint:") {
		m.Errorf("exit code %d, want %d and %q:\n%s", got, code, says, out)
	}
}

// wantInstalled checks what form prints, the record of its origin, and that no other file is left.
func (m *machine) wantInstalled(prints, from string) {
	m.Helper()
	out, _ := m.sh("form version")
	left, err := os.ReadDir(m.bin)
	if record := readText(m.T, m.bin, ".form-release"); out != prints+"\n" || record != from+"\n" || len(left) != 2 || err != nil {
		m.Errorf("form prints %q and is from %q, want %q from %q; its folder has %v: %v", out, record, prints, from, left, err)
	}
}

func (m *machine) wantNothing() {
	m.Helper()
	if left, _ := os.ReadDir(m.bin); len(left) > 0 {
		m.Errorf("%s has %v", m.bin, left)
	}
}

func TestEachMachineGetsItsProgram(t *testing.T) {
	r := newStandIn(t, "1.0", true)
	for _, c := range []struct{ name, system, processor, programs, shell, want string }{
		{"Debian", "Linux", "x86_64", "wget sha256sum", "sh", "linux-amd64"},
		{"Linux on ARM", "Linux", "aarch64", "curl sha256sum", "bash", "linux-arm64"},
		{"Intel Mac", "Darwin", "x86_64", "curl shasum", "sh", "darwin-amd64"},
		{"Apple silicon", "Darwin", "arm64", "curl shasum", "sh", "darwin-arm64"},
		{"Rosetta", "Darwin", "x86_64", "curl shasum", "bash", "darwin-arm64"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t, c.system, c.processor, strings.Fields(c.programs)...)
			m.shell = []string{c.shell}
			if c.name == "Rosetta" {
				writeProgram(t, m.tools, "sysctl", `[ "$*" = "-n hw.optional.arm64" ] && echo 1`)
			}
			m.pipe(r, 0, "installed form 1.0")
			m.wantInstalled("1.0 "+c.want, r.url)
		})
	}
}

func TestAReleaseWithoutAnAddress(t *testing.T) {
	r, m := newStandIn(t, "1.0", false), newLinux(t)
	run(t, r.dir, "sha256sum", "--check", "--strict", "SHA256SUMS")
	m.pipe(r, 3, "--from URL")
	m.pipe(r, 0, "installed", "--from", r.url+"/")
	m.wantInstalled("1.0 linux-amd64", r.url)
	relative, err := filepath.Rel(m.tools, r.dir)
	must(t, err)
	if out, code := m.sh("", relative+"/install.sh", "--dir", m.bin); code != 0 {
		t.Error(out)
	}
	m.wantInstalled("1.0 linux-amd64", r.dir)
}

func TestRepeatingUpgradesInPlace(t *testing.T) {
	m, next := newLinux(t), newStandIn(t, "2.0", true)
	m.pipe(newStandIn(t, "1.0", true), 0, "installed")
	if out, code := m.sh(readText(t, next.dir, "install.sh")); code != 0 {
		t.Error(out)
	}
	m.wantInstalled("2.0 linux-amd64", next.url)
}

func TestABadFileLeavesTheOldProgram(t *testing.T) {
	m, old, r := newLinux(t), newStandIn(t, "1.0", true), newStandIn(t, "2.0", true)
	m.pipe(old, 0, "installed")
	file := filepath.Join(r.dir, "form-linux-amd64")
	good := []byte(readText(t, file))
	for _, bad := range [][]byte{bytes.Replace(good, []byte("2.0"), []byte("6.6"), 1), good[:len(good)-1], nil} {
		must(t, os.WriteFile(file, bad, 0o755))
		m.pipe(r, 1, "wrong SHA-256")
		m.pipe(r, 1, "wrong SHA-256", "--from", r.dir)
	}
	must(t, os.Remove(file))
	m.pipe(r, 4, "cannot get "+r.url)
	m.pipe(r, 3, "has no form-linux-amd64", "--from", r.dir)
	writeProgram(t, r.dir, "form-linux-amd64", "exit 1")
	run(t, ".", "./seal.sh", r.dir, "2.0", r.url)
	m.pipe(r, 1, "does not run here")
	m.wantInstalled("1.0 linux-amd64", old.url)
}

func TestACutScriptDoesNothing(t *testing.T) {
	m, script := newLinux(t), readText(t, newStandIn(t, "1.0", true).dir, "install.sh")
	for end := len(script) - len("}\n"); end > 0; end = strings.LastIndex(script[:end], "\n") {
		m.sh(script[:end], "-s", "--", "--dir", m.bin)
		if _, err := os.Stat(m.bin); err == nil {
			t.Fatalf("the first %d bytes of the script have run", end)
		}
	}
}

func TestWhatCannotWorkIsRefused(t *testing.T) {
	r := newStandIn(t, "1.0", true)
	for says, m := range map[string]*machine{
		"no form for freebsd on amd64": newMachine(t, "FreeBSD", "amd64"),
		"no form for linux on riscv64": newMachine(t, "Linux", "riscv64"),
		"neither curl nor wget":        newMachine(t, "Linux", "x86_64", "sha256sum"),
		"neither sha256sum nor shasum": newMachine(t, "Linux", "x86_64", "curl"),
	} {
		m.pipe(r, 1, says)
		m.wantNothing()
	}
	m := newLinux(t)
	m.pipe(r, 2, "unknown argument --prefix", "--prefix")
	m.pipe(r, 2, "--from needs a value", "--from")
	m.pipe(r, 5, "cannot write to", "--dir", filepath.Join(m.tools, "uname", "bin"))
	m.wantNothing()
}

func TestTheUserLearnsAboutPATH(t *testing.T) {
	m, script, dir := newLinux(t), readText(t, newStandIn(t, "1.0", true).dir, "install.sh"), t.TempDir()
	hint := `export PATH="` + dir + `:$PATH"`
	if out, code := m.sh(script, "-s", "--", "--dir", dir); code != 0 || !strings.Contains(out, hint) || strings.Contains(out, "warning") {
		t.Errorf("outside PATH: %s", out)
	}
	writeProgram(t, m.tools, "form", "")
	if out, code := m.sh(script, "-s", "--", "--dir", dir); code != 0 || !strings.Contains(out, hint) || !strings.Contains(out, "still starts "+m.tools) {
		t.Errorf("behind another form: %s", out)
	}
}
