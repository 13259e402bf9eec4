package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/cmd/internal/node/report/notifier"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// openWebhooks connects the owners' webhooks to what the API would answer.
func (d *formd) openWebhooks(answers api.Config) {
	d.notifier = notifier.New(notifier.Config{
		Key: d.id.Key, Name: d.record.Name, File: d.dataPath("webhooks.json"), Read: api.NewReader(answers, d.id.NodeKey()),
		Statements: func() ([]crdt.Sealed, bool) {
			return d.state.View().SealedFor(d.id.NodeKey(), webhook.Slot), d.rec.Deciding()
		},
		Dial: d.streams.Dialer(notifier.Proto), CheckDuties: d.checkDuties, IsStranger: d.terms.IsLimited, Logger: d.log.With("part", "webhooks"),
		Call: func(ctx context.Context, owner stmt.Key, h webhook.Hook, body []byte) error {
			if d.sim.callWebhook != nil {
				return d.sim.callWebhook(h.URL(), body)
			}
			return notifier.Call(ctx, h, body, func(to netip.AddrPort) error { return d.checkGuestsReach(owner, to) })
		},
		OnEvent: func(owner stmt.Key, kind, text string) {
			d.recorder.Record(history.PastEvent{Kind: kind, Text: text, Owner: owner})
		},
	})
	d.streams.HandleNodes(notifier.Proto, func(ctx context.Context, from stmt.Key, c net.Conn) {
		if err := d.notifier.Serve(ctx, from, c); err != nil {
			d.log.Debug("cannot call a webhook for another node", "peer", from, "err", err)
		}
	})
}

func (d *formd) checkDuties(ctx context.Context, i api.Instance) []attention.Finding {
	found := attention.OfBackups(i, d.backups.Statuses(i.ID))
	if report, err := d.jobs.Report(ctx, i.ID); err == nil && report.Leader == d.id.NodeKey() { // a local report cannot fail
		found = append(found, attention.OfJobs(i, report.Jobs)...)
	}
	return found
}

// checkGuestsReach fails unless an owner's guests on this node could connect to an address.
func (d *formd) checkGuestsReach(owner stmt.Key, to netip.AddrPort) error {
	egress, err := config.ParseNetworks(d.cfg.AllowEgress)
	if err != nil {
		return err
	}
	guests := vmhost.Config{Egress: egress, PublicAddresses: d.cfg.PublicAddresses()}
	switch reaches, err := guests.GuestsMayReach(to.Addr()); {
	case err != nil:
		return err
	case !d.terms.AcceptsPacksOf(owner):
		return fmt.Errorf("%w: it does not accept your instances", notifier.ErrNotAllowed)
	case !reaches:
		return fmt.Errorf("%w: the address is not on the public internet; the operator can add it to allow-egress", notifier.ErrNotAllowed)
	case !d.terms.IsOperator(owner) && slices.Contains(d.strangerLimits.ClosedPorts, int(to.Port())):
		return fmt.Errorf("%w: port %d is closed for strangers", notifier.ErrNotAllowed, to.Port())
	}
	return nil
}
