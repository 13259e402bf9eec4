// Package gitcmd runs git in a user's folder. It takes no lock, asks no question, and starts no monitor of files.
package gitcmd

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
)

// Run returns what git prints. input is its standard input.
func Run(ctx context.Context, dir, input string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "git", append([]string{"-C", dir, "-c", "core.fsmonitor=false", "-c", "log.showSignature=false"}, args...)...)
	// In a hook, these variables would make git take dir for the top of the work tree.
	cmd.Env = append(slices.DeleteFunc(cmd.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return name == "GIT_DIR" || name == "GIT_WORK_TREE" || name == "GIT_INDEX_FILE"
	}), "GIT_OPTIONAL_LOCKS=0", "GIT_TERMINAL_PROMPT=0")
	var talk bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &talk
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %.300s", args[0], err, strings.TrimSpace(talk.String()))
	}
	return string(out), nil
}
