package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	historyInstances = 2000
	historyUpdates   = 100
)

// historyMeasurement returns the figures of measureHistory, whose names begin with name.
func historyMeasurement(role, name string) measurement {
	return measurement{
		Figures: []figure{
			{Name: name + "-bytes", Unit: "x", Target: 1.3, AtMost: true},
			{Name: name + "-rss", Unit: "x", Target: 1.3, AtMost: true},
			{Name: name + "-running-rss", Unit: "x", Target: 1.3, AtMost: true},
		},
		InMemory: true,
		Run: func(ctx context.Context, e *env) (map[string]float64, error) {
			return measureHistory(ctx, e, role, name)
		},
	}
}

// measureHistory compares a node's log size and memory before and after historyUpdates updates to
// each of historyInstances instances. role selects the interval between updates on the owner's
// clock. "rss" compares processes that have just opened the log. "running-rss" measures the
// updating process, after all updates against after the first of each instance, because changed
// state is stored less densely than freshly loaded state.
func measureHistory(ctx context.Context, e *env, role, figure string) (_ map[string]float64, err error) {
	e.logf("%d updates of each of %d instances", historyUpdates, historyInstances)
	if err := writeStateLog(ctx, e.Dir, historyInstances, 1, 0); err != nil {
		return nil, err
	}
	var got [3]map[string]float64
	for i, role := range []string{"rest", role, "rest"} {
		if got[i], err = runState(ctx, e, stateTask{Role: role, Dir: e.Dir}); err != nil {
			return nil, err
		}
	}
	e.logf("opened %.1f MiB before and %.1f after; running %.1f after the first update of each, %.1f after all",
		got[0]["rss"], got[2]["rss"], got[1]["first"], got[1]["rss"])
	return map[string]float64{
		figure + "-bytes":       got[2]["bytes"] / got[0]["bytes"],
		figure + "-rss":         got[2]["rss"] / got[0]["rss"],
		figure + "-running-rss": got[1]["rss"] / got[1]["first"],
	}, nil
}

// startReplica runs the replica in Dir/state until stop is called. before is the memory of the
// process with an empty replica.
func (t stateTask) startReplica(ctx context.Context, w *stateWorld) (r *statesync.Replica, before float64, stop func() error, err error) {
	empty, err := statesync.Open(w.replicaConfig(0, filepath.Join(t.Dir, "empty")))
	if err != nil {
		return nil, 0, nil, err
	}
	before, err = restingMiB()
	if err = errors.Join(err, empty.Close()); err != nil {
		return nil, 0, nil, err
	}
	if r, err = statesync.Open(w.replicaConfig(0, filepath.Join(t.Dir, "state"))); err != nil {
		return nil, 0, nil, err
	}
	r.View()
	return r, before, runInBackground(ctx, r.Run), nil
}

// measureAtRest measures an idle node.
func (t stateTask) measureAtRest(ctx context.Context, w *stateWorld) (_ map[string]float64, err error) {
	r, before, stop, err := t.startReplica(ctx, w)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := sleepContext(ctx, 2*time.Second); err != nil { // time for the log to be compacted
		return nil, err
	}
	after, err := restingMiB()
	return map[string]float64{"rss": after - before, "bytes": float64(r.Stats().LogBytes)}, err
}

func (t stateTask) measureHourlyUpdates(ctx context.Context, w *stateWorld) (map[string]float64, error) {
	return t.measureUpdates(ctx, w, time.Hour)
}

// measureBurst applies all updates within two minutes of the owner's clock.
func (t stateTask) measureBurst(ctx context.Context, w *stateWorld) (map[string]float64, error) {
	return t.measureUpdates(ctx, w, time.Second)
}

// measureUpdates applies the updates, pause apart on the owner's clock.
func (t stateTask) measureUpdates(ctx context.Context, w *stateWorld, pause time.Duration) (_ map[string]float64, err error) {
	r, before, stop, err := t.startReplica(ctx, w)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, stop()) }()
	var resting [2]float64
	for i, n := range []int{1, historyUpdates - 1} {
		for o := range historyInstances / statePerOwner {
			if err := updateOwner(ctx, w, r, o, n, pause); err != nil {
				return nil, err
			}
		}
		if resting[i], err = restingMiB(); err != nil {
			return nil, err
		}
	}
	return map[string]float64{"first": resting[0] - before, "rss": resting[1] - before}, nil
}

// updateOwner changes each of the owner's instances n times.
func updateOwner(ctx context.Context, w *stateWorld, r *statesync.Replica, o, n int, pause time.Duration) error {
	key := stateKey("owner", o)
	a, err := authors.New(key, w.net, r.OwnerStatements(stmt.KeyOf(key)))
	if err != nil {
		return err
	}
	specs := a.Instances()
	for i := range n {
		now := time.Now().Add(time.Duration(i+1) * pause)
		a.Now = func() time.Time { return now }
		for _, spec := range specs {
			raws, err := a.Set(spec.ID, func(s *appspec.Spec) { s.Replicas = 3 + i%2; s.Restart++ })
			if err == nil {
				_, err = r.Submit(ctx, raws...)
			}
			if err != nil {
				return fmt.Errorf("update %d of %s: %w", i, spec.ID, err)
			}
		}
	}
	return nil
}
