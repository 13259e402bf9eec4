package main

import (
	"context"
	"fmt"
	"regexp"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
)

// While form waits, it polls every pollInterval. During the first fastPollPeriod it polls every
// fastPollInterval, because a start from a template finishes within that time.
const (
	pollInterval     = 500 * time.Millisecond
	fastPollInterval = 100 * time.Millisecond
	fastPollPeriod   = 5 * time.Second
)

// poll calls f until f reports done or fails, or ctx ends.
func poll(ctx context.Context, f func() (done bool, err error)) error {
	tick := time.NewTicker(fastPollInterval)
	defer tick.Stop()
	defer time.AfterFunc(fastPollPeriod, func() { tick.Reset(pollInterval) }).Stop()
	for {
		done, err := f()
		if done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// progressReporter shows an instance's progress: in place on a terminal, otherwise line by line.
type progressReporter struct {
	a       *app
	task    *cli.Task
	line    string // the latest
	printed string // the latest printed line, without measurements
}

func (p *progressReporter) report(i api.Instance) {
	line := p.a.progressLine(i)
	if line == p.line {
		return
	}
	p.line = line
	p.task.Title(line)
	if news := measurement.ReplaceAllString(line, ""); news != p.printed && !p.a.p.HasTerminal() {
		p.printed = news
		p.a.p.Note("%s", line)
	}
}

// measurement matches figures that differ with each health check.
var measurement = regexp.MustCompile(`\d+(\.\d+)? ?(ms|s|MiB|GiB)\b`)

func (a *app) progressLine(i api.Instance) string {
	line := fmt.Sprintf("%s: %s, %s ready", i.Name, i.Status, readinessText(i))
	if i.Reason != "" {
		return line + " (" + i.Reason + ")" // the reason names the first replica that is not ready
	}
	for _, r := range i.Replicas {
		if !r.Ready && r.Phase != "stopped" {
			line += fmt.Sprintf("; replica %d is %s on %s", r.Slot, r.Phase, a.nodeName(r.Node))
		}
	}
	return line
}
