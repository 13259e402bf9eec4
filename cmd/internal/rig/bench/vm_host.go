package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/jsonfile"
)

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
	return errors.Join(h.terminate(), runIn(context.Background(), ".", h.Program, "guests", "stop", "--data", h.dir))
}

// findLogLine returns the first log line that contains all the words, or "".
func (h *vmHost) findLogLine(words ...string) (string, error) {
	text, err := os.ReadFile(h.Log)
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

func (h *vmHost) crash() error { return h.Crash(h.dir) }
