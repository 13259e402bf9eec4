package main

import (
	"context"
	"errors"
	"path/filepath"
	"time"
)

func init() {
	register(measurement{
		Figures: []figure{{Name: "verify-chain", Unit: "s", Target: 1, AtMost: true}},
		Run:     benchVerify,
	})
}

// benchVerify needs a real VM, because the claim of a fake one fails the check.
func benchVerify(ctx context.Context, e *env) (_ map[string]float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	d, err := startHost(ctx, e, "node", "--vm-templates", "off")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.stopWithVMs()) }()
	o, err := newOwner(ctx, e, d.formd)
	if err != nil {
		return nil, err
	}
	pack, err := o.buildApp(ctx, "NAME bench\nMEM 256M\nREPLICAS 1\nNOCOPY\nENTRYPOINT sleep infinity\n")
	if err != nil {
		return nil, err
	}
	file := filepath.Join(e.Dir, "bench.chain")
	for _, args := range [][]string{{"ship", pack, "--wait"}, {"verify", "bench", "--export", file}, {"rm", "bench", "--yes"}} {
		if _, err := o.runForm(ctx, args...); err != nil {
			return nil, err
		}
	}
	var seconds []float64
	for range 9 {
		began := time.Now()
		if _, err := o.runForm(ctx, "verify", file); err != nil {
			return nil, err
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	return map[string]float64{"verify-chain": median(seconds)}, nil
}
