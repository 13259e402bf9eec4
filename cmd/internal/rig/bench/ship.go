package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/jsonfile"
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
	if err := errors.Join(first.cmd.Process.Kill(), syscall.Kill(booted.ShimPID, syscall.SIGKILL)); err != nil {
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

// vmHost is a formd that runs real VMs.
type vmHost struct {
	*formd
	dir string
}

func startHost(ctx context.Context, e *env, name string, args ...string) (*vmHost, error) {
	dir := filepath.Join(e.Dir, name)
	d, err := startFormd(ctx, e, dir, append([]string{"--accept", "any", "--cpus", "8", "--disk", "40G"}, args...)...)
	return &vmHost{d, dir}, err
}

// startOwnedHost starts a vmHost that runs until e ends, and gives it an owner.
func startOwnedHost(ctx context.Context, e *env, name string, args ...string) (*vmHost, *owner, error) {
	h, err := startHost(ctx, e, name, args...)
	if err != nil {
		return nil, nil, err
	}
	e.atEnd(h.stopWithVMs)
	o, err := newOwner(ctx, e, h.formd)
	return h, o, err
}

func (h *vmHost) stopWithVMs() error {
	return errors.Join(h.terminate(), runIn(context.Background(), ".", h.program, "guests", "stop", "--data", h.dir))
}

// findLogLine returns the first log line that contains all the words, or "".
func (h *vmHost) findLogLine(words ...string) (string, error) {
	text, err := os.ReadFile(h.log.Name())
	for line := range strings.Lines(string(text)) {
		if !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(line, word) }) {
			return line, nil
		}
	}
	return "", err
}

// awaitLogLine waits for a log line that contains all the words, and returns its time.
func (h *vmHost) awaitLogLine(ctx context.Context, words ...string) (at time.Time, err error) {
	err = pollUntil(ctx, fmt.Sprintf("%q in the log", words), func() (bool, error) {
		line, err := h.findLogLine(words...)
		if line != "" {
			at, err = time.Parse("time="+time.RFC3339, strings.Fields(line)[0])
		}
		return line != "", err
	})
	return at, err
}

// awaitReady waits until the shim reports the instance's first replica as ready.
func (h *vmHost) awaitReady(ctx context.Context, instance string, from vmspec.Template) (s vmspec.Status, err error) {
	err = pollUntil(ctx, "a replica of "+instance, func() (_ bool, err error) {
		s, err = h.vmStatus(instance)
		return s.Ready, err
	})
	if err != nil {
		return s, err
	}
	return s, startedFrom(s, from)
}

// vmStatus returns what the shim reports of the instance's first replica. It is zero without a shim.
func (h *vmHost) vmStatus(instance string) (s vmspec.Status, err error) {
	err = jsonfile.ReadIfExists(filepath.Join(h.dir, "vms", instance+"-0", "state.json"), &s)
	return s, err
}
