package main

import (
	"context"

	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/crdt/stmt"
)

// basesToKeep returns the base names that stay published when a node is forgotten, at most
// stmt.MaxBases, or none with drop. It also prints what happens to each: a base is lost if no other
// node has it.
func (a *app) basesToKeep(ctx context.Context, c *swarm.Conn, node stmt.Key, drop bool) ([]stmt.BaseBody, error) {
	all, err := c.API().Bases(ctx)
	if err != nil {
		return nil, err
	}
	named := map[string]int{}
	for _, b := range all {
		named[b.Name]++
	}
	var out []stmt.BaseBody
	for _, b := range all {
		if b.Publisher != node || len(out) == stmt.MaxBases {
			continue
		}
		holders, err := c.API().Holders(ctx, b.CID)
		if err != nil {
			return nil, err
		}
		others := 0
		for _, k := range holders.Nodes {
			if k != node {
				others++
			}
		}
		again := "publish it again from another node: form base build --publish --name " + b.Name
		switch {
		case drop && named[b.Name] == 1:
			a.p.Warn("no other node publishes base %s, so packs can no longer be built on it; %s", b.Name, again)
		case drop:
		case others == 0:
			a.p.Warn("no other node has base %s, which this node publishes; %s", b.Name, again)
		default:
			a.p.Note("base %s keeps its name; copies on other nodes: %d", b.Name, others)
		}
		if !drop {
			out = append(out, stmt.BaseBody{Name: b.Name, CID: b.CID})
		}
	}
	return out, nil
}
