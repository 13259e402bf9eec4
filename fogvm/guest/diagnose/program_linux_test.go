package diagnose

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/process"
)

// Each reason names the file and a fix.
func TestExplainStartFailure(t *testing.T) {
	dir := t.TempDir()
	file := func(name, content string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		check(t, os.WriteFile(path, []byte(content), mode))
		return path
	}
	elf := func(machine byte, loader string) string {
		head := make([]byte, 120)
		copy(head, "\x7fELF\x02\x01\x01")
		head[18], head[32], head[56] = machine, 64, 1              // one program header, at 64
		head[64], head[72], head[96] = 3, 120, byte(len(loader)+1) // PT_INTERP, at 120
		return string(head) + loader + "\x00"
	}
	here, there := byte(62), byte(183)
	if runtime.GOARCH == "arm64" {
		here, there = there, here
	}
	for _, tc := range []struct {
		argv []string
		want string
	}{
		{[]string{file("crlf.sh", "#!/bin/sh\r\necho started\r\n", 0o755)}, "crlf.sh has Windows line endings; save it with LF"},
		{[]string{file("env-crlf", "#!/usr/bin/env python3\r\nprint()\r\n", 0o755)}, "has Windows line endings"},
		{[]string{file("plain.sh", "#!/bin/sh\nexit\n", 0o644)}, "plain.sh is not executable; COPY it with --chmod=755"},
		{[]string{file("none", "echo hello\n", 0o755)}, "none has no #! line; begin it with #!/bin/sh"},
		{[]string{file("bom", "\xef\xbb\xbf#!/bin/sh\n", 0o755)}, "bom begins with a byte-order mark"},
		{[]string{file("utf16", "\xff\xfe#\x00!\x00", 0o755)}, "utf16 is saved as UTF-16"},
		{[]string{file("empty", "", 0o755)}, "empty is empty"},
		{[]string{file("zsh", "#!/opt/zsh\n", 0o755)}, "zsh needs /opt/zsh, which is missing; INSTALL"},
		{[]string{file("app.js", "#!/usr/bin/env -S PATH=/nowhere node\n", 0o755)}, "app.js needs node, which is missing; INSTALL nodejs"},
		{[]string{file("arm", elf(there, "/lib/ld"), 0o755)}, "is built for"},
		{[]string{file("musl", elf(here, "/lib/ld-musl.so.1"), 0o755)}, "musl needs /lib/ld-musl.so.1, which is missing: it is built for another system"},
		{[]string{file("good.sh", "#!/bin/sh\n", 0o755)}, ""},
		{[]string{dir}, "is a folder, not a program"},
		{[]string{"./crlf.sh"}, "crlf.sh has Windows line endings"},
		{[]string{"/no/such/program"}, "/no/such/program does not exist; use COPY to add it to the VM"},
		{[]string{"node"}, "node: not found in PATH (/nowhere); INSTALL nodejs"},
	} {
		got := ExplainStartFailure(process.Command{Argv: tc.argv, Dir: dir, Env: []string{"PATH=/nowhere"}})
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: %q, want %q", tc.argv, got, tc.want)
		}
	}
	for _, tc := range []struct {
		argv []string
		want string
	}{
		{[]string{"/bin/sh", "-c", "cd / && exec " + dir + "/crlf.sh --now"}, "crlf.sh has Windows line endings"},
		{[]string{"sh", "-c", "A=b ./plain.sh; true"}, "plain.sh is not executable"},
		{[]string{"bash", "crlf.sh"}, "crlf.sh has Windows line endings"},
		{[]string{"bash", "none"}, ""},                              // a shell needs no #! line
		{[]string{"sh", "-c", "exec python3 " + dir + "/none"}, ""}, // nor does Python
		{[]string{dir + "/good.sh", dir + "/none"}, ""},
		{[]string{"sh", "-c", "echo /none > $HOME/x"}, ""},
	} {
		if got := ExplainScriptFailure(process.Command{Argv: tc.argv, Dir: dir}); !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: %q, want %q", tc.argv, got, tc.want)
		}
	}
}

func FuzzFileFault(f *testing.F) {
	f.Add([]byte("#!/bin/sh\n"))
	f.Add([]byte("\x7fELF\x02\x01"))
	path := filepath.Join(f.TempDir(), "program")
	f.Fuzz(func(t *testing.T, content []byte) {
		check(t, os.WriteFile(path, content, 0o755))
		explainBadProgram(path, process.Command{Dir: "/"})
	})
}
