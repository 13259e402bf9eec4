package main

import (
	"context"
	"path/filepath"
)

// stateRounds is the number of times that one state log is loaded; the median counts.
const stateRounds = 3

// writeStateLog writes a log with the given numbers of instances, nodes and claims.
func writeStateLog(ctx context.Context, dir string, instances, nodes, claims int) error {
	w := newStateWorld()
	members, err := w.admitAll(instances/statePerOwner, nodes)
	if err != nil {
		return err
	}
	raws, ids, err := w.createInstances(instances)
	if err != nil {
		return err
	}
	raws = append(members, raws...)
	if claims > 0 {
		more, err := w.createClaims(ctx, dir, members, ids, claims/stateNodes)
		if err != nil {
			return err
		}
		raws = append(raws, more...)
	}
	return writeLog(filepath.Join(dir, "state"), raws)
}

func measureStateLoad(ctx context.Context, e *env) (map[string]float64, error) {
	e.logf("loading the state of %d instances", stateInstances)
	if err := writeStateLog(ctx, e.Dir, stateInstances, stateNodes, 0); err != nil {
		return nil, err
	}
	var ratios, rss []float64
	for range stateRounds {
		load, err := runState(ctx, e, stateTask{Role: "load", Dir: e.Dir})
		if err != nil {
			return nil, err
		}
		ratios, rss = append(ratios, load["ratio"]), append(rss, load["rss"])
	}
	// The update runs last, because it changes the log. It computes its own median.
	update, err := runState(ctx, e, stateTask{Role: "update", Dir: e.Dir})
	if err != nil {
		return nil, err
	}
	claim, err := runState(ctx, e, stateTask{Role: "claim", Dir: e.Dir})
	if err != nil {
		return nil, err
	}
	return map[string]float64{
		"state-load-ratio": median(ratios), "state-load-rss": median(rss),
		"state-update-ratio": update["ratio"], "state-claim-ratio": claim["ratio"],
	}, nil
}

func measureStateClaims(ctx context.Context, e *env) (map[string]float64, error) {
	const claims = 100_000
	e.logf("loading the state of %d instances and %d claims", stateInstances, claims)
	if err := writeStateLog(ctx, e.Dir, stateInstances, stateNodes, claims); err != nil {
		return nil, err
	}
	load, err := runState(ctx, e, stateTask{Role: "load", Dir: e.Dir})
	if err != nil {
		return nil, err
	}
	return map[string]float64{"state-claims-rss": load["rss"]}, nil
}
