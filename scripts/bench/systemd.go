package main

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// benchSystemd boots the example alternately with systemd and with the agent as process 1, and
// compares the times to the first answer.
func benchSystemd(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	seconds := map[string][]float64{}
	for round := range 5 {
		for _, init := range []string{guestwire.InitAgent, guestwire.InitSystemd} {
			vm.Guest.Init = init
			err := withManager(ctx, e, filepath.Join(e.Dir, fmt.Sprint(init, round)), func(ctx context.Context, m *fogvm.Manager) error {
				_, took, err := timeFirstAnswer(ctx, m, vm)
				seconds[init] = append(seconds[init], took.Seconds())
				return err
			})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", init, err)
			}
		}
	}
	e.logf("vm-systemd: first answer after %.1f s with the agent, %.1f s with systemd", seconds[guestwire.InitAgent], seconds[guestwire.InitSystemd])
	return map[string]float64{"vm-systemd-ratio": median(seconds[guestwire.InitSystemd]) / median(seconds[guestwire.InitAgent])}, nil
}
