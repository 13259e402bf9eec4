package main

import (
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestHundredsOfRequestsOfOneLaptopWaitForTheirTurn(t *testing.T) {
	r := newDataRigOn(t, func(*dataRig) []*proc { return swarm(t, 1) })
	laptop := r.newMember(r.procs[0])
	var calls errgroup.Group
	for range 10 * api.MaxStreamsPerPeer {
		calls.Go(func() error {
			_, err := laptop.c.API().Nodes(r.ctx)
			return err
		})
	}
	r.must(calls.Wait())
}
