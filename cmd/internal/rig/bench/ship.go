package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// benchShip ships a pack that the node already runs under other names. It compares the whole
// command with the time from the VM's start until it is ready.
func benchShip(ctx context.Context, e *env) (map[string]float64, error) {
	node, o, err := startOwnedHost(ctx, e, "node", "--vm-templates", "on")
	if err != nil {
		return nil, err
	}
	source, err := copyExample(e)
	if err != nil {
		return nil, err
	}
	pack, err := o.lastLine(ctx, "pack", "build", source)
	if err != nil {
		return nil, err
	}
	if _, err := o.runForm(ctx, "ship", pack, "--replicas", "1", "--wait"); err != nil {
		return nil, err
	}
	if _, err := node.awaitLogLine(ctx, "template made", "of=pack"); err != nil {
		return nil, err
	}
	var ratios []float64
	for i := range 5 {
		begin := time.Now()
		id, err := o.lastLine(ctx, "ship", pack, "--name", fmt.Sprint("again", i), "--replicas", "1", "--wait")
		if err != nil {
			return nil, err
		}
		end := time.Now()
		s, err := node.awaitReady(ctx, id, vmspec.PackTemplate)
		if err != nil {
			return nil, err
		}
		own := s.ReadyAt.Sub(s.StartedAt).Seconds()
		e.logf("ship: %.2f s before the VM's start, %.2f s until it is ready, %.2f s after", s.StartedAt.Sub(begin).Seconds(), own, end.Sub(s.ReadyAt).Seconds())
		ratios = append(ratios, end.Sub(begin).Seconds()/own)
	}
	return map[string]float64{"ship-ratio": median(ratios)}, nil
}

// benchTakeover boots the example without copies on a node with untunedQEMU, and kills that node. It compares the
// boot with the time from the end of the takeover delay until the other node's replica is ready.
func benchTakeover(ctx context.Context, e *env) (map[string]float64, error) {
	untuned, err := untunedQEMU(e)
	if err != nil {
		return nil, err
	}
	old := *e
	old.Environ = []string{"PATH=" + filepath.Dir(untuned) + ":" + os.Getenv("PATH")}
	first, o, err := startOwnedHost(ctx, &old, "first", "--vm-templates", "off")
	if err != nil {
		return nil, err
	}
	source, err := copyExample(e)
	if err != nil {
		return nil, err
	}
	id, err := o.lastLine(ctx, "ship", source, "--replicate", "off", "--wait")
	if err != nil {
		return nil, err
	}
	booted, err := first.awaitReady(ctx, id, "")
	if err != nil {
		return nil, err
	}
	ticket, err := o.lastLine(ctx, "net", "invite", "--role", "node,owner")
	if err != nil {
		return nil, err
	}
	const delay = 3 * time.Second
	second, err := startHost(ctx, e, "second", "--vm-templates", "on", "--join", ticket, "--takeover-delay", delay.String())
	if err != nil {
		return nil, err
	}
	e.atEnd(second.stopWithVMs)
	if _, err := second.awaitLogLine(ctx, "template made", "of=pack"); err != nil {
		return nil, err
	}
	killed := time.Now()
	if err := errors.Join(first.Process.Kill(), syscall.Kill(booted.ShimPID, syscall.SIGKILL)); err != nil {
		return nil, err
	}
	found, err := second.awaitLogLine(ctx, "does not answer")
	if err != nil {
		return nil, err
	}
	s, err := second.awaitReady(ctx, id, vmspec.PackTemplate)
	if err != nil {
		return nil, err
	}
	rest, boot := (s.ReadyAt.Sub(found) - delay).Seconds(), booted.ReadyAt.Sub(booted.StartedAt).Seconds()
	e.logf("takeover: detection %.1f s, delay %s, then %.2f s until ready; the boot took %.2f s", found.Sub(killed).Seconds(), delay, rest, boot)
	return map[string]float64{"takeover-ratio": rest / boot}, nil
}
