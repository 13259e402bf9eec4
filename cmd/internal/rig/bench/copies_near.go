package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"
)

// withoutTemplates keeps the nodes from making templates during a measurement.
var withoutTemplates = []string{"--vm-templates", "off"}

// nearSwarm has three nodes on loopback. The first runs the same app twice: "copied" has two standbys,
// and "plain" has none.
type nearSwarm struct {
	*swarm
	id string // of copied
}

func benchNearCopies(ctx context.Context, e *env) (map[string]float64, error) {
	out := map[string]float64{}
	return out, withSwarm(ctx, e, withoutTemplates, func(ctx context.Context, nodes *swarm) error {
		s := nearSwarm{swarm: nodes}
		pack, err := s.buildApp(ctx, sqliteApp(1))
		if err != nil {
			return err
		}
		if s.id, err = s.ship(ctx, pack, "copied"); err != nil {
			return err
		}
		commits := []step{
			{"copies-commit-ratio", s.commitStep("copied", "plain", growingLog, 100)},
			{"copies-overwrite-commit-ratio", s.commitStep("copied", "plain", reusedLog, 100)},
		}
		unsynced := []step{ // they come last, because they fill the memory that a move sends
			{"copies-unsynced-files-ratio", s.unsyncedStep(4000, 16)},
			{"copies-unsynced-bulk-ratio", s.unsyncedStep(256, 1024)},
		}
		if slices.ContainsFunc(slices.Concat(commits, unsynced), func(s step) bool { return e.Wanted.MatchString(s.figure) }) {
			if _, err := s.ship(ctx, pack, "plain", "--replicate", "off"); err != nil {
				return err
			}
		}
		if err := s.growToThree(ctx); err != nil {
			return err
		}
		if err := s.awaitPack(ctx, pack); err != nil {
			return err
		}
		return measureWanted(ctx, e, out, func() error { return s.nodes[0].awaitCopies(ctx, s.id, 2) }, slices.Concat(commits, []step{
			{"copies-sent-ratio", s.sentPerWritten},
			{"copies-hang-stall", s.stallOfHangs},
			{"copies-move-pause", s.pauseOfMoves},
		}, unsynced))
	})
}

// step measures one figure.
type step struct {
	figure  string
	measure func(context.Context) (float64, error)
}

// measureWanted puts the values of the wanted steps into out. It calls prepare before each of them.
func measureWanted(ctx context.Context, e *env, out map[string]float64, prepare func() error, steps []step) error {
	for _, s := range steps {
		if !e.Wanted.MatchString(s.figure) {
			continue
		}
		if err := prepare(); err != nil {
			return err
		}
		value, err := s.measure(ctx)
		if err != nil {
			return err
		}
		out[s.figure] = value
	}
	return nil
}

func (o *owner) commitStep(ours, theirs, load string, turns int) func(context.Context) (float64, error) {
	return func(ctx context.Context) (float64, error) { return o.compareCommits(ctx, ours, theirs, load, turns) }
}

// unsyncedStep compares a program that never syncs in both guests. Only that of "copied" syncs by itself.
func (s nearSwarm) unsyncedStep(files, kibibytes int) func(context.Context) (float64, error) {
	return func(ctx context.Context) (float64, error) {
		const turns = 5
		apps := [2]*app{s.openApp(ctx, "copied"), s.openApp(ctx, "plain")}
		var took [2][]float64
		var err error
		for range turns {
			for i, a := range apps {
				took[i] = append(took[i], a.ask(fmt.Sprint("write_unsynced ", files, kibibytes), 1)...)
				err = errors.Join(err, s.nodes[0].awaitCopies(ctx, s.id, 2))
			}
		}
		s.e.logf("copies: %d unsynced files of %d KiB take %.2f s with copies, and %.2f s without", files, kibibytes, took[0], took[1])
		return median(took[0]) / median(took[1]), errors.Join(err, apps[0].close(), apps[1].close())
	}
}

// sentPerWritten compares all that the holder's node sends during commits with what the guest writes.
func (s nearSwarm) sentPerWritten(ctx context.Context) (float64, error) {
	const commits, standbys = 1500, 2
	a := s.openApp(ctx, "copied")
	written := -a.ask("written", 1)[0]
	before, beforeErr := s.nodes[0].traffic(ctx, "sent")
	a.commit(commits)
	written += a.ask("written", 1)[0]
	after, afterErr := s.nodes[0].traffic(ctx, "sent")
	if err := errors.Join(a.close(), beforeErr, afterErr); err != nil {
		return 0, err
	}
	sent := (after - before) / standbys
	s.e.logf("copies: a commit writes %.1f KiB, and sends %.1f KiB to each standby", written/commits/1024, sent/commits/1024)
	return sent / written, nil
}

// hangTime is long enough for the holder to drop the standby from its record.
const hangTime = 8 * time.Second

// stallOfHangs freezes each standby's formd in turn, and returns the longest time without a commit.
func (s nearSwarm) stallOfHangs(ctx context.Context) (_ float64, err error) {
	a := s.openApp(ctx, "copied")
	defer func() { err = errors.Join(err, a.close()) }()
	var stalls []float64
	for _, standby := range s.nodes[1:] {
		a.ask("watch", 0)
		if err := standby.Process.Signal(syscall.SIGSTOP); err != nil {
			return 0, err
		}
		err := errors.Join(sleepContext(ctx, hangTime), s.nodes[0].awaitCopies(ctx, s.id, 1))
		stalls = append(stalls, a.ask("unwatch", 2)[1])
		if err := errors.Join(err, standby.Process.Signal(syscall.SIGCONT), s.nodes[0].awaitCopies(ctx, s.id, 2)); err != nil {
			return 0, err
		}
	}
	s.e.logf("copies: the longest times without a commit while a standby hangs: %.3f s", stalls)
	return slices.Max(stalls), nil
}

// pauseOfMoves moves the committing guest around the nodes, and returns the median of each move's longest
// gap between two ticks of the guest. Its clock stands still at the switch, so that gap gets the lost time
// added.
func (s nearSwarm) pauseOfMoves(ctx context.Context) (float64, error) {
	const moves = 5
	var pauses []float64
	for i := range moves {
		to, origin := s.nodes[(i+1)%len(s.nodes)], time.Now()
		a := s.openApp(ctx, "copied")
		lost := -a.clockLag(origin)
		a.ask("watch", 0)
		if err := a.close(); err != nil {
			return 0, err
		}
		if _, err := s.runForm(ctx, "move", "copied", "--to", to.Peer, "--wait", "--timeout", "2m"); err != nil {
			return 0, err
		}
		took := time.Since(origin)
		a = s.openApp(ctx, "copied")
		gaps := a.ask("unwatch", 2) // fails if the guest has booted again
		pause := a.ask("arrival", 1)[0]
		lost += a.clockLag(origin)
		pause += lost
		if err := errors.Join(a.close(), to.awaitCopies(ctx, s.id, 2)); err != nil {
			return 0, err
		}
		s.e.logf("copies: a move of %.1f s: %.3f s at the switch, of which the guest's clock lost %.3f s; by that clock, at most %.3f s between ticks and %.3f s between commits",
			took.Seconds(), pause, lost, gaps[0], gaps[1])
		pauses = append(pauses, max(pause, gaps[0]))
	}
	// The other steps expect the guest on the first node.
	_, err := s.runForm(ctx, "move", "copied", "--to", s.nodes[0].Peer, "--wait", "--timeout", "2m")
	return median(pauses), err
}
