package release

import (
	"debug/elf"
	"debug/macho"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// newRepository returns a git repository with only the scripts.
func newRepository(t *testing.T) (dir string, git func(...string) string) {
	for _, name := range []string{"AUTHOR", "COMMITTER"} {
		t.Setenv("GIT_"+name+"_NAME", "test")
		t.Setenv("GIT_"+name+"_EMAIL", "test@example.org")
		t.Setenv("GIT_"+name+"_DATE", "2030-01-02T03:04:05Z")
	}
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("FORMATION_CACHE", t.TempDir())
	dir = t.TempDir()
	run(t, "../..", "cp", "--parents", "scripts/env.sh", "scripts/package/version.sh", dir)
	return dir, func(args ...string) string { return run(t, dir, "git", args...) }
}

func TestTheVersionComesFromTheCommit(t *testing.T) {
	dir, git := newRepository(t)
	want := func(want string) {
		t.Helper()
		got := run(t, dir, "env", "-u", "SOURCE_DATE_EPOCH", "TZ=JST-9", "bash", "-c", `. scripts/env.sh; . scripts/package/version.sh; echo -n $VERSION $SOURCE_DATE_EPOCH`)
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	commit := func() string {
		git("commit", "--allow-empty", "-m", "test")
		return "git20300102030405." + git("rev-parse", "HEAD")[:8]
	}
	want("0.0.0~unknown 1700000000")
	git("init")
	git("add", ".")
	want("0.0.0~" + commit() + " 1893553445")
	git("tag", "v1.2.0-rc1")
	want("1.2.0-rc1 1893553445")
	later := "1.2.0-rc1+" + commit()
	git("tag", "not-a-version")
	want(later + " 1893553445")
	writeProgram(t, dir, "new", "")
	want(later + "+dirty 1893553445")
}

func TestBadSettingsAreRefusedAtOnce(t *testing.T) {
	occupied := t.TempDir()
	writeProgram(t, occupied, "mine", "")
	for setting, says := range map[string]string{
		"RELEASE_URL=example.org":             "RELEASE_URL is not",
		"RELEASE_URL=https://example.org/a'b": "RELEASE_URL is not",
		"RELEASE_URL=https://me:pw@a.test":    "RELEASE_URL is not",
		"PLATFORMS=windows-amd64":             "PLATFORMS names windows-amd64",
		"BASES=" + occupied:                   "has no base-debian12-amd64.car",
		"RELEASE_URL=https://a.test:8443/v1/": "is not a release",
	} {
		if out, err := exec.Command("env", setting, "./build.sh", occupied).CombinedOutput(); err == nil || !strings.Contains(string(out), says) {
			t.Errorf("%s: %v, want %q:\n%s", setting, err, says, out)
		}
	}
}

// The second run has another checkout, umask, time zone, locale and settings for Go. Both build their
// bases, so the test fails if Debian publishes an update in between.
func TestTwoReleasesAreEqual(t *testing.T) {
	testtier.NeedAll(t)
	source, err := filepath.Abs("../..")
	must(t, err)
	if os.Getenv("FORMATION_CACHE") == "" {
		t.Setenv("FORMATION_CACHE", filepath.Join(source, ".cache"))
	}
	build := func(folder, settings string) string {
		dir := filepath.Join(t.TempDir(), folder)
		run(t, ".", "bash", "-ec", settings+`; git -c safe.directory='*' clone -q "$0" "$1"; make -C "$1" release`, source, dir)
		return filepath.Join(dir, "dist/release")
	}
	first := build("first", "umask 022")
	second := build("another one", "umask 077; export TZ=JST-9 LC_ALL=C.UTF-8 USER=other GOAMD64=v3 GOFLAGS=-tags=other CGO_CFLAGS=-O0")
	if a, b := readText(t, first, "SHA256SUMS"), readText(t, second, "SHA256SUMS"); a != b {
		t.Errorf("the first run has\n%sthe second has\n%s", a, b)
	}
	run(t, first, "sha256sum", "--check", "--strict", "SHA256SUMS")
	checkPrograms(t, first)
	checkFirstSteps(t, first)
}

func checkPrograms(t *testing.T, dir string) {
	for name, machine := range map[string]elf.Machine{"form-linux-amd64": elf.EM_X86_64, "form-linux-arm64": elf.EM_AARCH64} {
		f, err := elf.Open(filepath.Join(dir, name))
		must(t, err)
		defer f.Close()
		if f.Machine != machine || slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
			t.Errorf("%s is not a static program for %s", name, machine)
		}
	}
	for name, cpu := range map[string]macho.Cpu{"form-darwin-amd64": macho.CpuAmd64, "form-darwin-arm64": macho.CpuArm64} {
		f, err := macho.Open(filepath.Join(dir, name))
		must(t, err)
		defer f.Close()
		if f.Cpu != cpu {
			t.Errorf("%s is for %s", name, f.Cpu)
		}
	}
}

// checkFirstSteps installs form, and lets it take the base from the release.
func checkFirstSteps(t *testing.T, release string) {
	home := t.TempDir()
	run(t, home, "sh", filepath.Join(release, "install.sh"), "--dir", "bin")
	form := func(args ...string) string {
		return run(t, home, "env", append([]string{"-i", "HOME=" + home, "FORM_API=unix://" + home + "/none.sock", "bin/form"}, args...)...)
	}
	if out := form("kit", "init", "--yes", "--no-password", "--base"); !strings.Contains(out, "from the release") {
		t.Errorf("form kit init --base did not take the released base:\n%s", out)
	}
	_, rest, _ := strings.Cut(readText(t, release, "BUILDINFO"), "base-debian12-amd64.car: ")
	id, _, _ := strings.Cut(rest, "\n")
	if bases := form("base", "ls", "--json"); id == "" || !strings.Contains(bases, id) {
		t.Errorf("BUILDINFO names the base %q, and form has %s", id, bases)
	}
}
