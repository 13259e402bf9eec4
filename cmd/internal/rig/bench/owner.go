package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// owner runs form against one node, with a kit and the base.
type owner struct {
	e    *env
	api  string // FORM_API; empty without a node
	home string
}

func newOwner(ctx context.Context, e *env, node *formd) (*owner, error) {
	if e.BaseCAR == "" {
		return nil, errNoBase
	}
	o := &owner{e: e, home: filepath.Join(e.Dir, "home")}
	if node != nil {
		o.api = "unix://" + node.socket
	}
	if err := os.MkdirAll(o.home, 0o700); err != nil {
		return nil, err
	}
	for _, args := range [][]string{{"kit", "init", "--yes", "--no-password"}, {"base", "import", e.BaseCAR}} {
		if _, err := o.runForm(ctx, args...); err != nil {
			return nil, err
		}
	}
	return o, nil
}

func (o *owner) runForm(ctx context.Context, args ...string) ([]byte, error) {
	return o.formWithInput(ctx, nil, args...)
}

func (o *owner) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := o.e.command(ctx, filepath.Join(o.e.Bin, "form"), args...)
	cmd.Env = append(os.Environ(), "HOME="+o.home, "XDG_CACHE_HOME="+o.home, "XDG_DATA_HOME="+o.home, "XDG_CONFIG_HOME="+o.home,
		"FORM_CONFIG="+filepath.Join(o.home, "kit"), "FORM_API="+o.api)
	return cmd
}

func (o *owner) formWithInput(ctx context.Context, stdin io.Reader, args ...string) ([]byte, error) {
	cmd := o.command(ctx, args...)
	cmd.Stdin = stdin
	out, err := cmd.Output()
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		err = fmt.Errorf("form %s: %w: %s", strings.Join(args, " "), err, exit.Stderr)
	}
	return out, err
}

// lastLine runs form and returns its last line: an ID, a CID or a ticket.
func (o *owner) lastLine(ctx context.Context, args ...string) (string, error) {
	out, err := o.runForm(ctx, append([]string{"--quiet"}, args...)...)
	text := strings.TrimSpace(string(out))
	return text[strings.LastIndexByte(text, '\n')+1:], err
}
