package rootshell

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func TestParseTarget(t *testing.T) {
	for text, want := range map[string]Target{
		"web1":                     {Host: "web1"},
		"root@203.0.113.7":         {User: "root", Host: "203.0.113.7"},
		"me@corp@example.org:2222": {User: "me@corp", Host: "example.org", Port: "2222"},
		"ssh://root@[2001:db8::1]": {User: "root", Host: "2001:db8::1"},
		"2001:db8::1":              {Host: "2001:db8::1"},
		"[2001:db8::1]:22":         {Host: "2001:db8::1", Port: "22"},
	} {
		if got, err := ParseTarget(text); err != nil || got != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "@web", "root@", "-oProxyCommand=x", "-l@web", "root@-V", "a b", "$(id)", "web:0", "web:ssh", "web:70000", "web/path", "::1%`id`"} {
		if got, err := ParseTarget(text); exitCode(err) != api.ExitUsage {
			t.Errorf("%q: %+v, %v", text, got, err)
		}
	}
}

func FuzzParseTarget(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		target, err := ParseTarget(text)
		if err != nil {
			return
		}
		if again, err := ParseTarget(target.String()); err != nil || again != target {
			t.Errorf("%q is %+v, and then %+v, %v", text, target, again, err)
		}
		if strings.HasPrefix(target.Host, "-") || strings.HasPrefix(target.User, "-") || strings.ContainsAny(target.Host+target.User, " '\"`$;\n") {
			t.Errorf("%q is accepted", text)
		}
	})
}

func exitCode(err error) int {
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		return e.Code
	}
	return -1
}

// openLocal opens a shell on this machine. The tests in cmd/internal/rig/e2e/servers use the real ssh and sudo.
func openLocal(t *testing.T, ssh string) (*Shell, error) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "ssh"), []byte("#!/bin/sh\n"+ssh), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	s, err := Open(t.Context(), Config{Target: Target{Host: "web1"}})
	if err == nil {
		t.Cleanup(s.Close)
	}
	return s, err
}

// asRoot is an ssh whose shell takes its user for root.
const asRoot = `printf 'a banner without a line end'; { echo 'id() { echo 0; }'; exec cat; } | /bin/sh`

func TestScriptsGetTheirVariablesAndInputAsText(t *testing.T) {
	s, err := openLocal(t, asRoot)
	if err != nil {
		t.Fatal(err)
	}
	const odd = "it's $(echo no) `echo no`\n\"two\" \\ lines"
	if out, err := s.Run(t.Context(), Step{Name: "print", Script: `printf %s "$text"`, Vars: map[string]string{"text": odd}}); err != nil || out != odd {
		t.Errorf("%q, %v", out, err)
	}
	trap := filepath.Join(t.TempDir(), "ran")
	input := strings.Repeat("touch "+trap+"\n", 10_000)
	_, err = s.Run(t.Context(), Step{Name: "upload", Script: "printf 'disk \\033[2Jfull\\n' >&2; false; echo goes on", Input: strings.NewReader(input), Size: int64(len(input))})
	if failed, ok := errors.AsType[*FailedError](err); !ok || failed.Output != ":\n  disk  [2Jfull" {
		t.Errorf("want the script's message without control characters: %q", err)
	}
	if out, err := s.Run(t.Context(), Step{Name: "read", Script: "cat", Input: strings.NewReader("\x00\xff"), Size: 2}); err != nil || out != "\x00\xff" {
		t.Errorf("the next step: %q, %v", out, err)
	}
	if _, err := os.Stat(trap); err == nil {
		t.Error("the input of a failed script has run as commands")
	}
}

func TestFailedLoginQuotesSSH(t *testing.T) {
	_, err := openLocal(t, "echo 'Host key verification failed.' >&2; exit 255")
	if exitCode(err) != api.ExitUnreachable || !strings.Contains(err.Error(), "cannot log in to web1:\n  Host key verification failed.") {
		t.Error(err)
	}
}

func TestOnlyAnUnknownHostKeyGetsItsHint(t *testing.T) {
	for output, want := range map[string]bool{"Host key verification failed.": true, "Connection timed out": false} {
		_, err := openLocal(t, "echo '"+output+"' >&2; exit 255")
		if e, ok := errors.AsType[*usererr.Error](err); !ok || strings.Contains(e.Hints[0].String(), "host key") != want {
			t.Errorf("%s: %#v", output, err)
		}
	}
}

func TestCancelEndsAStep(t *testing.T) {
	s, err := openLocal(t, `while read -r line; do case $line in *" form-"*) echo "form-${line#* form-}" | sed 's/ .*/ root/'; break;; esac; done; read -r _; echo begun; exec cat 3>&1 >/dev/null`)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if _, err := s.Run(ctx, Step{Name: "hang", Script: ":", OnLine: func(string) { cancel() }}); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
