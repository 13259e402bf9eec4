package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// Doctor compares clock and state with the other node.
func TestDoctorAsksPeers(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	testwait.UntilNil(t, 60*time.Second, "doctor compares clock and state with the peer", func() error {
		checks, err := procs[0].local.Doctor(context.Background())
		if err != nil {
			return err
		}
		want := map[string]string{"clock": "of 1 peer", "sync": "compared with 1 peers"}
		for _, c := range checks {
			if text, ok := want[c.Name]; ok {
				if c.State != "ok" || !strings.Contains(c.Detail, text) {
					return fmt.Errorf("%+v", c)
				}
				delete(want, c.Name)
			}
		}
		if len(want) > 0 {
			return fmt.Errorf("%v are missing of %v", want, checks)
		}
		return nil
	})
}

// A host whose clock is a day ahead stays a member. Both logs show both times, and doctor fails.
func TestNodeWithWrongClock(t *testing.T) {
	t.Parallel()
	first := newProc(t).start()
	wrong := newProc(t, "--join", first.ticket())
	wrong.env = []string{"FORMATION_SIM_CLOCK=24h"}
	wrong.start()
	for _, p := range []*proc{first, wrong} {
		testwait.UntilNil(t, 60*time.Second, "the log reports that the clocks differ", func() error {
			if said := p.stderr.String(); !strings.Contains(said, "the clocks of two hosts differ: this host's clock shows 2") {
				return errors.New(said)
			}
			return nil
		})
		testwait.UntilNil(t, 30*time.Second, "doctor's clock check fails", func() error {
			checks, err := p.local.Doctor(t.Context())
			if err != nil {
				return err
			}
			for _, c := range checks {
				if c.Name == "clock" && c.State == "fail" {
					return nil
				}
			}
			return fmt.Errorf("%v", checks)
		})
	}
	testwait.UntilNil(t, 30*time.Second, "the metric shows an offset of a day", func() error {
		if got := wrong.metrics()["formd_clock_offset_seconds"]; math.Abs(got-86400) > 30 {
			return fmt.Errorf("an offset of %v s", got)
		}
		return nil
	})
	if nodes, err := wrong.local.Nodes(t.Context()); err != nil || len(nodes) != 2 {
		t.Errorf("the node with the wrong clock lists the nodes %v, %v; want 2", nodes, err)
	}
}
