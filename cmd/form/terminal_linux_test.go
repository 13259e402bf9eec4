package main

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/creack/pty"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
)

func TestACommandLeavesPastedLinesToTheShell(t *testing.T) {
	self, err := os.Executable()
	must(t, err)
	shell := exec.CommandContext(t.Context(), "sh", "-c", `read -r first; "$0" --help; timeout --foreground 60 sed 's/^/the shell reads /; q'`, self)
	shell.Env = []string{"FORM_TEST_MAIN=1", "TERM=xterm", "HOME=" + t.TempDir(), "PATH=" + os.Getenv("PATH")}
	user, err := pty.Start(shell)
	must(t, err)
	defer user.Close()
	_, err = io.WriteString(user, "one\ntwo\n")
	must(t, err)
	screen, _ := io.ReadAll(user) // a closed terminal is an error
	if err := shell.Wait(); err != nil || !strings.Contains(string(screen), "the shell reads two") {
		t.Errorf("%v: %q", err, screen)
	}
}

// answerPrompt runs form on a terminal without a size, and presses a key once the screen shows the question.
// form gets its own process, because the prompt's library leaves goroutines behind that still use the terminal.
func (h *home) answerPrompt(question, key string, args ...string) (code int) {
	self, err := os.Executable()
	must(h.t, err)
	form := exec.CommandContext(h.t.Context(), self, append(args, "--timeout", "1m")...)
	form.Env = append(os.Environ(), "FORM_TEST_MAIN=1")
	user, err := pty.StartWithAttrs(form, nil, nil) // on a controlling terminal, form would ask for its colours
	must(h.t, err)
	defer user.Close()
	for lines := bufio.NewScanner(user); lines.Scan(); {
		if strings.Contains(lines.Text(), question) {
			_, _ = io.WriteString(user, key) // without the key, form times out
		}
	}
	_ = form.Wait() // the code tells
	return form.ProcessState.ExitCode()
}

func TestAMissingInstanceIsTheFoldersApp(t *testing.T) {
	h := newHome(t)
	t.Setenv("TERM", "xterm")
	t.Chdir(t.TempDir())
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	expect := func(line string, want int, says string) {
		t.Helper()
		if code, screen := h.formAtTerminal("", strings.Fields(line)...); code != want || !strings.Contains(screen, says) {
			t.Errorf("form %s: exit %d, want %d and %q: %s", line, code, want, says, screen)
		}
	}
	expect("inspect", api.ExitUsage, "one INSTANCE")
	must(t, os.WriteFile("Formfile", []byte("NAME web\n"), 0o600))
	expect("inspect", api.ExitOK, id)
	expect("status", api.ExitOK, "web: PENDING")
	expect("inspect db", api.ExitNotFound, "db")
	expect("scale web", api.ExitUsage, "a number")
	expect("rm", api.ExitUsage, "one INSTANCE")
	h.wantMessage("stop", api.ExitUsage, "one INSTANCE") // without a terminal

	for _, step := range []struct{ key, replicas string }{{"n", "0/1"}, {"y", "0/3"}} {
		if code := h.answerPrompt("Apply form scale to web", step.key, "scale", "3", "--no-wait"); code != api.ExitOK {
			t.Fatalf("the answer %s: exit %d", step.key, code)
		}
		h.wantOutput("ls", step.replicas)
	}
}
