package main

import (
	"context"
	"net"
	"os"

	"github.com/formthefog/formation/cmd/internal/node/net/publicsites"
	"github.com/formthefog/formation/cmd/internal/node/net/sitelog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/wakeup"
)

// openIngress opens the listeners, if this node is an ingress.
func (d *formd) openIngress() (err error) {
	if !d.cfg.Ingress {
		return nil
	}
	d.sites, err = publicsites.New(publicsites.Config{
		Settings: d.cfg, Identity: d.id, State: d.state, Terms: d.terms, Ticket: d.published, Peers: d.streams, Dialer: d.public,
		Visitors: d.visitors, IsCrowded: d.vms.IsCrowded, OnLimit: d.recordLimit, Live: d.prober.Live, AccessLog: d.accessLog, Logger: d.log.With("part", "ingress"),
		Listen: func(flag, address string) (net.Listener, error) {
			l, err := d.sim.listenTCP(address)
			if err != nil {
				return nil, listenProblem(flag, address, err)
			}
			return l, nil
		},
	})
	if err != nil {
		return err
	}
	return d.metrics.AddIngress(d.sites.Stats)
}

func (d *formd) recordLimit(instance, limit string) {
	spec, _ := d.state.View().Instance(instance)
	d.recorder.RecordLimit(spec, limit)
}

// describeSites implements api.Config.Sites.
func (d *formd) describeSites(ctx context.Context, id string) api.Sites {
	if d.sites != nil {
		return d.sites.Describe(ctx, id)
	}
	spec, _ := d.state.View().Instance(id)
	return api.Sites{Generation: spec.Generation}
}

// waitForIngressEnd returns when the ingress of a removed node has stopped.
func (d *formd) waitForIngressEnd(ctx context.Context) {
	if d.sites == nil {
		return
	}
	wakeup.Wait(ctx, d.sites.Ended())
}

// openAccessLog also opens the log of a node that no longer keeps one, so that its entries expire. Without
// a log the node still serves its sites.
func (d *formd) openAccessLog() {
	dir := d.dataPath("access-log")
	if _, err := os.Stat(dir); err != nil && d.cfg.AccessLogForm() == "" {
		return
	}
	var err error
	if d.accessLog, err = sitelog.Open(sitelog.Config{Dir: dir, Logger: d.log.With("part", "ingress")}); err != nil {
		d.warnAtStart("the access log of sites may be incomplete: " + err.Error())
	}
}
