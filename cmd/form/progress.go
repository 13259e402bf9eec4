package main

import (
	"context"
	"time"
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
