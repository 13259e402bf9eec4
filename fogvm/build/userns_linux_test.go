package build

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

const usernsFormfile = `NAME a
COPY --chown=www-data f /srv/f
INSTALL pkg
RUN rm /etc/removeme && rm -r /opt/old && mkdir -m 2775 /opt/old && chown 33:50 /opt/old && ln /srv/f /srv/g
`

// A build gives the same bytes with and without root. As root, the test reruns as nobody.
func TestUserNamespace(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": usernsFormfile, "f": "f"})
	mine := strings.Join(roots(p.mustBuild().Layers), " ")
	if os.Geteuid() != 0 {
		t.Log("layers:", mine)
		return
	}
	out := asNobody(t, "TestUserNamespace")
	m := regexp.MustCompile(`layers: (.*)`).FindStringSubmatch(out)
	if m == nil || m[1] != mine {
		t.Errorf("as root: %s\nas nobody:\n%s", mine, out)
	}
}

// Ubuntu 24.04's AppArmor allows a user namespace but nothing in it. The error has the remedy.
func TestRestrictedUserNamespace(t *testing.T) {
	if os.Geteuid() != 0 {
		p := newProject(t, map[string]string{"Formfile": usernsFormfile, "f": "f"})
		_, err := p.build()
		t.Logf("unsupported: %v: %v", errors.Is(err, ErrUnsupported), err)
		return
	}
	if os.Getenv(restrictEnv) != "" {
		restrictNamespaces(t)
		return
	}
	out := asNobody(t, "TestRestrictedUserNamespace", restrictEnv+"=1", "./test", "-test.run=^TestRestrictedUserNamespace$")
	if !strings.Contains(out, "unsupported: true") || !strings.Contains(out, "operation not permitted") || !strings.Contains(out, "build as root") {
		t.Errorf("as nobody:\n%s", out)
	}
}

func TestUsernsRemedyNamesAppArmor(t *testing.T) {
	file := filepath.Join(t.TempDir(), "switch")
	for text, named := range map[string]bool{"1\n": true, "0\n": false} {
		must(t, os.WriteFile(file, []byte(text), 0o600))
		if got := usernsRemedy(file); strings.Contains(got, "install the profile") != named {
			t.Errorf("%q: %s", text, got)
		}
	}
}

// asNobody runs one test as nobody, with a line in /etc/subuid in a private mount namespace. wrap
// is an environment and a command line that precede it, as root.
func asNobody(t *testing.T, test string, wrap ...string) string {
	t.Helper()
	for _, tool := range []string{"newuidmap", "unshare", "setpriv"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("SKIP: %v", err)
		}
	}
	dir, err := os.MkdirTemp("", "formation-nobody")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string][]byte{"test": self, "subid": []byte("nobody:300000:65536\n")} {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o755))
	}
	script := `mount --bind "$0/subid" /etc/subuid && mount --bind "$0/subid" /etc/subgid &&
		chown nobody "$0" && cd "$0" && exec env HOME="$0" TMPDIR="$0" "$@"`
	args := []string{"--mount", "--propagation=private", "sh", "-c", script, dir}
	args = append(args, wrap...)
	args = append(args, "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "./test", "-test.run=^"+test+"$", "-test.v")
	out, err := exec.CommandContext(t.Context(), "unshare", args...).CombinedOutput()
	if err != nil {
		t.Fatalf("as nobody: %v\n%s", err, out)
	}
	if strings.Contains(string(out), "SKIP") {
		t.Skipf("SKIP: %s", out)
	}
	return string(out)
}

const restrictEnv = "FORMATION_TEST_RESTRICT"

// restrictNamespaces execs its arguments, which can then create user namespaces but no mount
// namespace. A seccomp filter stands in for AppArmor.
func restrictNamespaces(t *testing.T) {
	runtime.LockOSThread()
	const (
		load, equal, bits = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K
		answer            = unix.BPF_RET | unix.BPF_K
		number, flags     = 0, 16 // offsets in struct seccomp_data
	)
	filter := []unix.SockFilter{
		{Code: load, K: number},
		{Code: equal, K: unix.SYS_CLONE, Jt: 2},
		{Code: equal, K: unix.SYS_UNSHARE, Jt: 1},
		{Code: answer, K: unix.SECCOMP_RET_ALLOW},
		{Code: load, K: flags},
		{Code: bits, K: unix.CLONE_NEWNS, Jf: 1},
		{Code: answer, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: answer, K: unix.SECCOMP_RET_ALLOW},
	}
	prog := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&prog))); errno != 0 {
		t.Skipf("SKIP: seccomp: %v", errno)
	}
	if err := os.Unsetenv(restrictEnv); err != nil {
		t.Fatal(err)
	}
	argv := os.Args[2:] // after -test.run
	path, err := exec.LookPath(argv[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Fatal(syscall.Exec(path, argv, os.Environ()))
}
