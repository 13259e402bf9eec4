package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/tools"
	"github.com/formthefog/formation/sim"
	"github.com/formthefog/formation/sim/live"
	"github.com/formthefog/formation/sim/proc"
	"github.com/formthefog/formation/sim/scenario"
)

const (
	tierDES  = "des"
	tierLive = live.Tier
	tierProc = proc.Tier
	tierVM   = proc.TierVM
)

func (a *app) simulate(ctx context.Context, p *scenario.Plan, f *simFlags, shrink bool) error {
	switch f.tier {
	case tierDES:
		return a.runSim(ctx, p, f, shrink)
	case tierLive:
		return a.runLive(ctx, p, f)
	case tierProc:
		return a.runProc(ctx, p, f, "")
	case tierVM:
		if f.base == "" {
			return usererr.Errorf(api.ExitUsage, "--tier %s needs a base for the VMs; name its CAR file with --base", tierVM).
				Hint("in the source tree, run scripts/base.sh and pass --base .cache/base.car")
		}
		return a.runProc(ctx, p, f, f.base)
	}
	return usererr.Errorf(api.ExitUsage, "--tier: %q is not one of %s", f.tier, strings.Join(scenario.Tiers, ", "))
}

func capableTiers(p *scenario.Plan) (tiers []string) {
	for _, t := range scenario.Tiers {
		var err error
		switch t {
		case tierDES:
			if len(p.Tiers) > 0 && !slices.Contains(p.Tiers, t) {
				continue
			}
			err = sim.Refuses(p)
		case tierLive:
			err = live.Refuses(p)
		default:
			err = proc.Refuse(p, t)
		}
		if err == nil {
			tiers = append(tiers, t)
		}
	}
	return tiers
}

// unsupportedTierError adds the tiers that can run the plan as hints.
func unsupportedTierError(p *scenario.Plan, why error) error {
	err := usererr.Errorf(api.ExitUsage, "%v", why)
	for _, t := range capableTiers(p) {
		err = err.Hint("--tier %s can run it", t)
	}
	return err
}

// runProc runs a plan on real daemons, and with a base also on real VMs.
func (a *app) runProc(ctx context.Context, p *scenario.Plan, f *simFlags, base string) error {
	if err := proc.Refuse(p, f.tier); err != nil {
		return unsupportedTierError(p, err)
	}
	logs := f.logs
	formd, err := findFormd()
	if err != nil {
		return err
	}
	if logs != "" {
		if logs, err = filepath.Abs(logs); err != nil {
			return err
		}
		if err := os.MkdirAll(logs, 0o700); err != nil {
			return err
		}
	}
	r, err := proc.Run(ctx, proc.Config{Plan: p, Formd: []string{formd}, Base: base, Logs: logs, Note: a.p.Note})
	switch {
	case errors.Is(err, proc.ErrUnable):
		return usererr.Errorf(api.ExitNotAllowed, "%v", err).Hint("sudo {form sim run %s --tier %s}", p.Name, f.tier)
	case err != nil:
		return err
	}
	if err := f.writeRecording(r.Recording); err != nil {
		return err
	}
	line := fmt.Sprintf("seed=%d nodes=%d steps=%d tier=%s real=%v acknowledged=%d unanswered=%d",
		r.Seed, r.Nodes, r.Steps, r.Tier, r.Real, r.Acknowledged, r.Unanswered)
	if err := a.reportSimulation(r, r.Cut, line, r.Notes, r.Bad); err != nil || len(r.Bad) == 0 {
		return cmp.Or(err, ctx.Err())
	}
	return usererr.Errorf(api.ExitFailed, "%s: %d broken", r.Scenario, len(r.Bad)).
		Hint("to run the same schedule again, which may give another result: %s", r.Replay())
}

func findFormd() (string, error) {
	path, err := tools.FindBesideSelf("formd")
	if err != nil {
		return "", usererr.Errorf(api.ExitNotFound, "formd is neither next to form nor on PATH").Hint("make build")
	}
	return filepath.Abs(path)
}
