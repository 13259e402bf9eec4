package client

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/packing/nodebuild"
	"github.com/formthefog/formation/internal/text/progress"
)

// A node needs minutes to notice that the form of a builder was killed. So each form locks a file with the
// name of its task while it builds. A file without a lock proves that the form on this machine has ended.

func (c *Client) builderLocksDir() string { return filepath.Join(c.cacheDir(), "builders") }

// lockBuilder marks a task as used by this process. unlock keeps the file unless the builder has stopped.
// Without the lock a build works too, so errors are only logged.
func (c *Client) lockBuilder(task string) (unlock func(stopped bool)) {
	dir := c.builderLocksDir()
	err := errors.Join(nodebuild.Prune(dir, time.Now().Add(-24*time.Hour)), os.MkdirAll(dir, 0o700))
	var f *os.File
	if err == nil {
		f, err = os.Create(filepath.Join(dir, task))
	}
	if err == nil {
		if err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
			err = errors.Join(err, os.Remove(f.Name()), f.Close())
		}
	}
	if err != nil {
		c.cfg.Logger.Debug("cannot lock the builder's file", "err", err)
		return func(bool) {}
	}
	return func(stopped bool) {
		if stopped {
			_ = os.Remove(f.Name()) // lockBuilder prunes it otherwise
		}
		f.Close()
	}
}

// isOrphan reports whether a form on this machine has started a task, and has ended without stopping it.
func (c *Client) isOrphan(task string) bool {
	f, err := os.OpenInRoot(c.builderLocksDir(), task)
	if err != nil {
		return false
	}
	defer f.Close()
	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil
}

// stopOrphans stops the builders of killed forms, which frees their caches and their memory for this build.
func (c *Client) stopOrphans(ctx context.Context) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	for _, s := range au.Instances() {
		if t, _ := TaskOf(s.Env, s.Labels); isBuilder(s.Env, s.Labels) && s.Phase != crdt.PhaseStopped && c.isOrphan(t.ID) {
			progress.Note(ctx, KindTask, "stopping %s, which an earlier build left running; its cache stays", s.Name)
			c.releaseBuilder(ctx, signedTask{Task: t, spec: s})
		}
	}
	return ctx.Err()
}
