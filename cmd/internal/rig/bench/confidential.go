package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
)

// twinSwarm is one node with a simulated processor. It runs the same app twice, without copies.
type twinSwarm struct {
	*swarm
	ids map[string]string // by the names below
}

const plainTwin, confidentialTwin = "plain", "confidential"

func benchConfidential(ctx context.Context, e *env) (map[string]float64, error) {
	// The script finds the checkout's programs and the cached base by itself.
	if text, err := exec.CommandContext(ctx, "scripts/confidential-base.sh", e.Dir).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build the confidential base: %w: %s", err, text)
	}
	out := map[string]float64{}
	return out, withSwarm(ctx, e, slices.Concat(withoutTemplates, []string{"--tee", "simulated"}), func(ctx context.Context, nodes *swarm) error {
		s := twinSwarm{nodes, map[string]string{}}
		if err := s.shipTwins(ctx, filepath.Join(e.Dir, "confidential-base.car")); err != nil {
			return err
		}
		return measureWanted(ctx, e, out, func() error { return nil }, []step{
			{"confidential-boot-ratio", s.compareBoots},
			{"confidential-commit-ratio", s.commitStep(confidentialTwin, plainTwin, growingLog, 50)},
			{"confidential-overwrite-commit-ratio", s.commitStep(confidentialTwin, plainTwin, reusedLog, 50)},
		})
	})
}

func (s twinSwarm) shipTwins(ctx context.Context, baseCAR string) error {
	if _, err := s.runForm(ctx, "base", "import", baseCAR); err != nil {
		return err
	}
	for _, twin := range []struct {
		name, line string
		flags      []string
	}{
		{plainTwin, "", nil},
		{confidentialTwin, "CONFIDENTIAL\n", []string{"--allow-simulated", "--on", s.nodes[0].Peer}},
	} {
		pack, err := s.buildApp(ctx, sqliteApp(1)+twin.line)
		if err != nil {
			return err
		}
		if s.ids[twin.name], err = s.ship(ctx, pack, twin.name, append(twin.flags, "--replicate", "off")...); err != nil {
			return err
		}
	}
	return nil
}

// compareBoots restarts the twins in turn. A boot lasts from the start of the VM until the app's port answers.
func (s twinSwarm) compareBoots(ctx context.Context) (float64, error) {
	seconds := map[string][]float64{}
	for range 5 {
		for _, name := range []string{plainTwin, confidentialTwin} {
			if _, err := s.runForm(ctx, "restart", name, "--wait", "--timeout", "5m"); err != nil {
				return 0, err
			}
			vm, err := s.nodes[0].awaitReady(ctx, s.ids[name], "")
			if err != nil {
				return 0, err
			}
			took := vm.ReadyAt.Sub(vm.StartedAt).Seconds()
			s.e.logf("confidential: the %s guest's agent answers after %.1f s, and its app after %.1f s", name, vm.AgentAt.Sub(vm.StartedAt).Seconds(), took)
			seconds[name] = append(seconds[name], took)
		}
	}
	return median(seconds[confidentialTwin]) / median(seconds[plainTwin]), nil
}
