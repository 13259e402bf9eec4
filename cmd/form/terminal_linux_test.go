package main

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/creack/pty"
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
