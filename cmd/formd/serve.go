package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/crdt"
)

// serve runs every part until ctx ends. It then shuts down in order: requests and decisions, the
// VMs (with --stop-vms or the host), and last the state and the network.
func (d *formd) serve(ctx context.Context) error {
	d.serving = true
	base, endBase := context.WithCancel(context.WithoutCancel(ctx))
	defer endBase()
	below, baseCtx := errgroup.WithContext(base)
	below.Go(func() error { return wrapPartError("p2p", d.node.Run(baseCtx)) })
	below.Go(func() error {
		return wrapPartError("mesh", d.mesh.Run(baseCtx, d.state, d.vms, d.prober.Dead, d.rec.Kick))
	})
	below.Go(func() error { return wrapPartError("state", d.state.Run(baseCtx)) })
	below.Go(func() error {
		for v := range d.state.Watch(baseCtx) {
			d.names.Update(v)
		}
		return nil
	})
	below.Go(func() error { d.flows.Run(baseCtx); return nil })
	below.Go(func() error { d.admission.LeaveToTwin(baseCtx, d.state.AnswerTwin, d.node, d.log); return nil })
	below.Go(func() error { d.membership.ClearResolvedTwin(baseCtx); return nil })
	below.Go(func() error { d.membership.Run(baseCtx, d.state.Watch(baseCtx), d.rec.Kick); return nil })
	below.Go(func() error { d.reportRemoval(baseCtx); return nil })
	below.Go(func() error { return wrapPartError("VMs", d.vms.Run(baseCtx)) })
	below.Go(func() error { return wrapPartError("key keepers", d.keys.RunKeepers(baseCtx)) })
	below.Go(func() error { return wrapPartError("keys", d.keys.RunRelay(baseCtx)) })
	below.Go(func() error { return wrapPartError("passwords", d.public.Run(baseCtx, d.state.Watch(baseCtx))) })
	if d.accessLog != nil {
		below.Go(func() error { d.accessLog.Run(baseCtx); return nil })
	}
	below.Go(func() error { return wrapPartError("usage", d.usage.Run(baseCtx)) })
	below.Go(func() error { return wrapPartError("copies", d.copies.Run(baseCtx)) })
	below.Go(func() error {
		d.admission.DropRevokedPeers(baseCtx, d.state.Watch(baseCtx), d.node, d.log.With("part", "admission"))
		return nil
	})

	above, workCtx := errgroup.WithContext(ctx)
	above.Go(func() error { return wrapPartError("liveness", d.prober.Run(workCtx)) })
	above.Go(func() error { return wrapPartError("secrets", d.secrets.Run(workCtx)) })
	above.Go(func() error { d.variables.Run(workCtx); return nil })
	above.Go(func() error { return wrapPartError("leases", d.leases.Run(workCtx)) })
	above.Go(func() error { return wrapPartError("reconciler", d.rec.Run(workCtx)) })
	above.Go(func() error { d.membership.AgeDeadNodes(workCtx, d.prober.Dead); return nil })
	if d.record.Total != (crdt.Resources{}) { // otherwise no VM can start here
		above.Go(func() error { d.disk.Run(workCtx, d.rec.Kick); return nil })
	}
	above.Go(func() error {
		d.recorder.Watch(workCtx, events.Node{
			State: d.state, Prober: d.prober, Leases: d.leases, Deciding: d.rec.Deciding, Peers: d.node.Peers, Removed: d.membership.Removed(),
		})
		return nil
	})
	above.Go(func() error { d.diskWatch.Run(workCtx); return nil })
	above.Go(func() error { d.notifier.Run(workCtx); return nil })
	above.Go(func() error { d.kernels.Run(workCtx, d.state.View); return nil })
	above.Go(func() error { d.uses.Run(workCtx); return nil })
	above.Go(func() error { d.packAccess.Run(workCtx, d.state.Watch(workCtx), d.log); return nil })
	above.Go(func() error { d.details.Run(workCtx, d.state.Watch(workCtx), d.log); return nil })
	above.Go(func() error { return wrapPartError("backups", d.backups.Run(workCtx)) })
	above.Go(func() error { return wrapPartError("jobs", d.jobs.Run(workCtx)) })
	above.Go(func() error { d.doctor.WatchClocks(workCtx); return nil })
	above.Go(func() error { d.mesh.UpgradeRelayedConns(workCtx); return nil })
	for _, s := range d.servers {
		above.Go(func() error { return s.serve(workCtx) })
	}
	if d.sites != nil {
		above.Go(func() error {
			return wrapPartError("ingress", d.sites.Run(workCtx, d.state.Watch(workCtx), d.membership.Removed(), d.state.YieldedToTwin()))
		})
	}
	above.Go(func() error { return d.store.WaitForDamage(workCtx) }) // the next start repairs it
	above.Go(func() error { return d.announceReady(workCtx) })
	above.Go(func() error { // stop if a lower part ends first
		select {
		case <-baseCtx.Done():
			return errors.New("a part of formd stopped")
		case <-workCtx.Done():
			return nil
		}
	})
	// A host that shuts down ends the guests and formd at the same moment. Hold keeps a late
	// decision from restarting a guest that has ended.
	defer context.AfterFunc(ctx, d.keys.Hold)()
	err := above.Wait()
	d.recorder.RecordStop(describeStop(context.Cause(ctx), err))
	d.keys.Hold()
	d.notifySystemd(daemon.SdNotifyStopping)
	err = errors.Join(err, d.releaseGuests(base, errors.Is(context.Cause(ctx), errHostShutdown)))
	endBase()
	if berr := below.Wait(); berr != nil {
		err = errors.Join(berr, err)
	}
	return err
}

func wrapPartError(part string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", part, err)
	}
	return nil
}

// close releases what open acquired, in reverse order. Parts that serve ran have closed themselves.
func (d *formd) close() error {
	var errs []error
	if !d.serving {
		for _, s := range d.servers {
			errs = append(errs, s.l.Close())
		}
		if d.mesh != nil {
			d.mesh.CloseDevice()
		}
		if d.node != nil {
			// A node that never ran is released by running it with a cancelled context.
			ended, end := context.WithCancel(context.Background())
			end()
			errs = append(errs, d.node.Run(ended))
		}
		if d.state != nil {
			errs = append(errs, d.state.Close())
		}
	}
	if d.sites != nil {
		errs = append(errs, d.sites.Close())
	}
	if d.mesh != nil {
		errs = append(errs, d.mesh.Close())
	}
	if d.store != nil {
		errs = append(errs, d.store.Close())
	}
	if d.flows != nil {
		errs = append(errs, d.flows.Save())
	}
	if d.history != nil {
		d.history.Close()
		d.placements.Close()
	}
	if d.lock != nil {
		errs = append(errs, d.lock.Close())
	}
	return errors.Join(errs...)
}
