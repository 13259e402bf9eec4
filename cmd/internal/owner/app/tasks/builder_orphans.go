package tasks

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
)

// A node needs minutes to notice that the form of a builder was killed. So each form locks a file with the
// name of its task while it builds. A file without a lock proves that the form on this machine has ended.

func builderLocksDir(c *client.Client) string { return filepath.Join(packs.CacheDir(c), "builders") }

// lockBuilder marks a task as used by this process. unlock keeps the file unless the builder has stopped.
// Without the lock a build works too, so errors are only logged.
func lockBuilder(c *client.Client, task string) (unlock func(stopped bool)) {
	dir := builderLocksDir(c)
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
		c.Logger().Debug("cannot lock the builder's file", "err", err)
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
func isOrphan(c *client.Client, task string) bool {
	f, err := os.OpenInRoot(builderLocksDir(c), task)
	if err != nil {
		return false
	}
	defer f.Close()
	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil
}

// stopOrphans stops the builders of killed forms, which frees their caches and their memory for this build.
func stopOrphans(ctx context.Context, c *client.Client) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	for _, s := range au.Instances() {
		if t, _ := appinfo.TaskOf(s.Env, s.Labels); isBuilder(s.Env, s.Labels) && s.Phase != appspec.PhaseStopped && isOrphan(c, t.ID) {
			progress.Note(ctx, KindTask, "stopping %s, which an earlier build left running; its cache stays", s.Name)
			releaseBuilder(ctx, c, signedTask{Task: t, spec: s})
		}
	}
	return ctx.Err()
}
