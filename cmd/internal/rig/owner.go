package rig

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// OwnerEnv returns this process's environment for an owner who has nothing but the folder home.
func OwnerEnv(home string) []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "FORM_") || strings.HasPrefix(v, "XDG_") || strings.HasPrefix(v, "HOME=")
	})
	return append(env, "HOME="+home)
}

// SetUpOwner lets form create a kit, and import a base. The key has no password, because every command would spend
// most of its time on decrypting it.
func SetUpOwner(form func(args ...string) error, base string, kitFlags ...string) error {
	if err := form(append([]string{"kit", "init", "--yes", "--no-password"}, kitFlags...)...); err != nil {
		return err
	}
	return form("base", "import", base)
}

// Result is what a command has printed, and how it has ended.
type Result struct {
	Stdout, Stderr string
	Code           int
	line           string
}

// Run fails only if the command does not run.
func Run(cmd *exec.Cmd) (Result, error) {
	var out, talk bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &talk
	line := strings.Join(cmd.Args, " ")
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		return Result{}, fmt.Errorf("%s: %w", line, err)
	}
	return Result{Stdout: out.String(), Stderr: talk.String(), Code: cmd.ProcessState.ExitCode(), line: line}, nil
}

// Failure returns nil for the exit code 0, and otherwise an error with all output.
func (r Result) Failure() error {
	if r.Code == 0 {
		return nil
	}
	return fmt.Errorf("%s: exit %d\n%s%s", r.line, r.Code, r.Stdout, r.Stderr)
}

// LastLine returns the last line of an output, where form prints an ID, a CID or a ticket.
func LastLine(output string) string {
	output = strings.TrimRight(output, "\n")
	return output[strings.LastIndexByte(output, '\n')+1:]
}
