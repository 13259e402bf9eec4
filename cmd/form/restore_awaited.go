package main

import (
	"context"
	"regexp"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guest"
)

// A new instance that a restore fills waits for its volumes. Its environment records the command
// that fills them, so that the same command can resume after an interruption.

// volumesVariables are set only while an instance waits for its volumes.
var volumesVariables = []string{guest.VolumesVariable, guest.VolumesCommand, guest.VolumesSource}

// pendingRestore identifies the restore that a new instance waits for.
type pendingRestore struct {
	command string
	source  string // the VM whose volumes it inherits; "" for a backup
}

// pendingRestoreOf reports whether an instance waits for its volumes, and for which restore.
func pendingRestoreOf(i api.Instance) (f pendingRestore, waits bool) {
	return pendingRestore{i.Spec.Env[guest.VolumesCommand], i.Spec.Env[guest.VolumesSource]}, i.Spec.Env[guest.VolumesVariable] == guest.VolumesAwaited
}

func (f pendingRestore) env() []string {
	env := []string{guest.VolumesVariable + "=" + guest.VolumesAwaited, guest.VolumesCommand + "=" + f.command}
	if f.source != "" {
		env = append(env, guest.VolumesSource+"="+f.source)
	}
	return env
}

// markVolumesFilled restarts an instance and lets its app start.
func markVolumesFilled(s *crdt.Spec) {
	s.Restart++
	for _, k := range volumesVariables {
		delete(s.Env, k)
	}
}

var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// commandLine joins words with shell quoting.
func commandLine(words ...string) string {
	for i, w := range words {
		if !plainWord.MatchString(w) {
			words[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}

// checkStillPending fails if another command has filled the volumes since i was read.
func (a *app) checkStillPending(ctx context.Context, c *swarm.Conn, i api.Instance) error {
	if _, waited := pendingRestoreOf(i); !waited {
		return nil
	}
	now, err := c.API().Instance(ctx, i.ID)
	if err != nil {
		return err
	}
	return requirePending(now)
}

func requirePending(i api.Instance) error {
	if _, waits := pendingRestoreOf(i); waits {
		return nil
	}
	return cli.Errorf(api.ExitFailed, "another command has restored %s in the meantime", i.Name).Hint("to check it: form status %s", i.Name)
}

// signTimeout limits the time between asking a node to switch volumes and signing the restart. An
// interrupt does not cancel these two steps.
const signTimeout = time.Minute

func uninterruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), signTimeout)
}

// noteRestoreContinues reports whether err only stopped form from waiting. If so, it tells the user
// that the nodes will finish the restore.
func (a *app) noteRestoreContinues(ctx context.Context, i api.Instance, err error) bool {
	if err == nil || ctx.Err() == nil && a.exitCode(err) != api.ExitUnreachable {
		return false
	}
	a.p.Note("the restore continues without form: form status %s", i.Name)
	return true
}
