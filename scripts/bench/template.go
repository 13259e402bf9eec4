package main

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm"
)

func init() {
	register(measurement{
		Figures: []figure{
			{Name: "vm-template-agent-ratio", Unit: "x", Target: 0.3, AtMost: true},
			{Name: "vm-template-ready-ratio", Unit: "x", Target: 0.7, AtMost: true},
		},
		Run: benchTemplate,
	})
}

// heard is closed by the log line that says a template is there.
type heard struct {
	slog.Handler
	made chan struct{}
}

func (h *heard) Handle(ctx context.Context, r slog.Record) error {
	if strings.Contains(r.Message, "start from a template") {
		close(h.made)
	}
	if r.Level < slog.LevelWarn {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h *heard) Enabled(context.Context, slog.Level) bool { return true }

// benchTemplate compares machines that boot with later ones that start from a template, to
// the agent's hello and to the example's first answer.
func benchTemplate(ctx context.Context, e *env) (map[string]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	vm, err := exampleVM(ctx, e)
	if err != nil {
		return nil, err
	}
	log := &heard{slog.NewTextHandler(e.Log, &slog.HandlerOptions{Level: slog.LevelWarn}), make(chan struct{})}
	var agent, ready [2][]float64 // seconds: booted, from the template
	err = withLoggedManager(ctx, e, filepath.Join(e.Dir, "vms"), slog.New(log), func(ctx context.Context, m *fogvm.Manager) error {
		start := func(kind int) error {
			vm.Restart++
			begin := time.Now()
			s, answer, err := timeFirstAnswer(ctx, m, vm)
			if err == nil && s.Accel != "tcg" {
				err = errors.New("there are templates for emulated machines alone")
			}
			agent[kind], ready[kind] = append(agent[kind], s.AgentAt.Sub(begin).Seconds()), append(ready[kind], answer.Seconds())
			return err
		}
		for range 3 {
			if err := start(0); err != nil {
				return err
			}
		}
		select {
		case <-log.made:
		case <-ctx.Done():
			return ctx.Err()
		}
		for range 3 {
			if err := start(1); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	e.logf("vm-template: agent after %.1f s, from a template %.1f; first answer after %.1f and %.1f", agent[0], agent[1], ready[0], ready[1])
	return map[string]float64{
		"vm-template-agent-ratio": median(agent[1]) / median(agent[0]),
		"vm-template-ready-ratio": median(ready[1]) / median(ready[0]),
	}, nil
}
