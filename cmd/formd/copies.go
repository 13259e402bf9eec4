package main

import (
	"context"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
)

// openCopies creates the service that keeps copies of disks, and connects it to the VMs and the network.
// The service uses d.rec only once the node runs.
func (d *formd) openCopies() (err error) {
	d.copies, err = copies.New(copies.Config{
		Self: d.id.NodeKey(), Dir: d.dataPath("copies"), Host: d.vms, VMs: d.vms, Speed: int64(d.cfg.CatchUpSpeed),
		OnEvent: d.recorder.RecordCopyEvent, Logger: d.log.With("part", "copies"),
		Dial: d.streams.Dialer(copies.Proto), CheckpointsTouched: d.vms.CheckpointsTouched,
		IsDead: func(node stmt.Key) bool {
			_, dead := d.prober.Dead()[node]
			n, known := d.state.View().Node(node)
			return dead || !known || nodelabel.Unwritable(n.Labels)
		},
		MostBytes: func(id string) int64 { return d.rec.MostCopyBytes(id) }, OnDiskError: d.diskWatch.NoteFailure,
		Admit: func(id string, from stmt.Key, withCopy bool) (string, error) {
			return d.rec.AdmitCopy(id, from, withCopy)
		},
	})
	if err != nil {
		return err
	}
	d.vms.SetCopies(d.copies)
	d.streams.HandleNodes(copies.Proto, d.copies.Serve)
	return nil
}

// releaseGuests lets other nodes' VMs go on without this node's copies. With --stop-vms, or if the host
// shuts down, it shuts its own VMs down.
func (d *formd) releaseGuests(ctx context.Context, withHost bool) error {
	limit, stopsVMs := time.Minute, d.cfg.StopVMs || withHost
	if withHost {
		limit = 25 * time.Minute // a guest may have a long STOPTIMEOUT
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var goodbye sync.WaitGroup
	defer goodbye.Wait()
	goodbye.Go(func() { d.copies.SayGoodbye(ctx, stopsVMs) })
	if !stopsVMs {
		return nil
	}
	return wrapPartError("stop VMs", d.keys.ShutDown(ctx))
}
