package main

import (
	"context"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/node/abuse"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/flowlog"
	"github.com/formthefog/formation/internal/protocol/api"
)

// openStrangerPolicy opens the log of flows, and returns the rules for the guests of strangers.
func (d *formd) openStrangerPolicy() (*fogvm.StrangerPolicy, error) {
	closed, err := config.ParseClosedPorts(d.cfg.StrangerClosedPorts)
	if err != nil {
		return nil, usageProblem(err)
	}
	if d.flows, err = flowlog.Open(d.dataPath("flows"), d.log.With("part", "flows")); err != nil {
		return nil, err
	}
	c := d.cfg
	rates := fogvm.Rates{SendSpeed: uint64(c.StrangerSendSpeed), ReceiveSpeed: uint64(c.StrangerReceiveSpeed), Connections: uint64(c.StrangerConnections),
		DiskSpeed: uint64(c.StrangerDiskSpeed), DiskOperations: uint64(c.StrangerDiskOps)}
	d.strangerLimits = api.StrangerLimits{SendSpeed: rates.SendSpeed, ReceiveSpeed: rates.ReceiveSpeed, Connections: rates.Connections,
		DiskSpeed: rates.DiskSpeed, DiskOperations: rates.DiskOperations}
	for _, port := range closed {
		d.strangerLimits.ClosedPorts = append(d.strangerLimits.ClosedPorts, int(port))
	}
	return &fogvm.StrangerPolicy{Limits: fogvm.Limits{Rates: rates, ClosedPorts: closed}, Flows: d.flows, IsStranger: func(owner string) bool {
		k, err := stmt.ParseKey(owner)
		return err != nil || !d.terms.IsOperator(k)
	}}, nil
}

func (d *formd) findFlows(ctx context.Context, q api.FlowQuery) (api.FlowReport, error) {
	return abuse.Find(ctx, d.flows, q)
}
