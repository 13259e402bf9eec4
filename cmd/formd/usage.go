package main

import (
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/internal/node/usage/ledger"
)

func (d *formd) openUsage() error {
	boot, err := boottime.ID()
	d.usage = ledger.New(ledger.Config{
		Path: d.dataPath("usage.db"), Key: d.id.Key, Network: d.id.Network(), Host: d.vms,
		Describe: func(instance string) (string, stmt.Key) {
			spec, _ := d.state.View().Instance(instance)
			return spec.Name, spec.Owner
		},
		Now: d.now, Uptime: boottime.Now, Boot: boot, Logger: d.log.With("part", "usage"),
	})
	return err
}
