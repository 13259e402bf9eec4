package main

import (
	"cmp"
	"context"
	"github.com/formthefog/formation/cmd/internal/rig"
	"io"
	"os"
	"os/exec"
	"path/filepath"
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
		o.api = "unix://" + node.Socket
	}
	if err := os.MkdirAll(o.home, 0o700); err != nil {
		return nil, err
	}
	return o, rig.SetUpOwner(func(args ...string) error { _, err := o.runForm(ctx, args...); return err }, e.BaseCAR)
}

func (o *owner) runForm(ctx context.Context, args ...string) ([]byte, error) {
	return o.formWithInput(ctx, nil, args...)
}

func (o *owner) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := o.e.command(ctx, filepath.Join(o.e.Bin, "form"), args...)
	cmd.Env = append(rig.OwnerEnv(o.home), "XDG_CACHE_HOME="+o.home, "XDG_DATA_HOME="+o.home, "XDG_CONFIG_HOME="+o.home,
		"FORM_CONFIG="+filepath.Join(o.home, "kit"), "FORM_API="+o.api)
	return cmd
}

func (o *owner) formWithInput(ctx context.Context, stdin io.Reader, args ...string) ([]byte, error) {
	cmd := o.command(ctx, args...)
	cmd.Stdin = stdin
	result, err := rig.Run(cmd)
	return []byte(result.Stdout), cmp.Or(err, result.Failure())
}

// lastLine runs form and returns its last line: an ID, a CID or a ticket.
func (o *owner) lastLine(ctx context.Context, args ...string) (string, error) {
	out, err := o.runForm(ctx, append([]string{"--quiet"}, args...)...)
	return rig.LastLine(string(out)), err
}
