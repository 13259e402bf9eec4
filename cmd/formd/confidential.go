package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/confidential/attest"
	"github.com/formthefog/formation/internal/confidential/attest/hardware"
	"github.com/formthefog/formation/internal/confidential/custody"
	"github.com/formthefog/formation/internal/confidential/keyrelay"
	"github.com/formthefog/formation/internal/node/tee"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/wakeup"
)

// Kinds of events about confidential guests.
const (
	kindGotKey     = "got-key"
	kindKeeperLost = "key-keeper-lost"
)

// nodeKeys connects the key relay to the node's VMs, network and API.
type nodeKeys struct {
	d        *formd
	tee      tee.Choice
	attester *tee.Attester
	keepers  *fogvm.Manager // nil if the node never had any
	relay    *keyrelay.Relay
}

// openKeepers chooses the processor, and prepares the Manager of key keepers. c is that of the replicas.
func (d *formd) openKeepers(c fogvm.Config) (err error) {
	k := &nodeKeys{d: d, attester: tee.NewAttester(d.dataPath("keys"), d.cfg.TEECertificates)}
	d.keys = k
	if k.tee, err = tee.Choose(d.cfg.TEE, d.detectHardware); err != nil {
		return api.Problemf(api.ExitFailed, "%v", err).WithHint("use --tee auto to start without confidential guests on a host that cannot run them")
	}
	if d.log.Info(k.tee.Describe()); k.tee.Kind == plan.TEESimulated {
		d.warnAtStart(k.tee.Describe() + "; use --tee simulated only for tests")
	}
	c.Dir = filepath.Join(c.Dir, fogvm.KeyKeepersDir)
	if _, missing := os.Stat(c.Dir); missing != nil && k.tee.Kind == "" {
		return nil
	}
	if accel, _ := d.vms.Accel(); accel == "tcg" {
		c.Accel = accel
	}
	c.Templates, c.CheckpointEvery, c.Bridge, c.Strangers = "off", 0, nil, nil
	c.OnEvent, c.Logger = k.recordKeeperEvent, d.log.With("part", "key-keepers")
	if k.keepers, err = fogvm.New(c); err == nil {
		k.keepers.SetDeletedFunc(func(string, string) bool { return true }) // they leave nothing to keep
	}
	return err
}

func (d *formd) detectHardware() hardware.Support {
	if d.cfg.VMDriver == fogvm.DriverFake {
		err := errors.New("the fake driver starts no VM")
		return hardware.Support{SNP: err, TDX: err}
	}
	support := hardware.Detect(context.Background(), vmTools[0].Name)
	if accel, _ := d.vms.Accel(); support.SNP == nil && accel != "kvm" {
		support.SNP = errors.New("SEV-SNP needs KVM, and this node emulates its VMs")
	} else if support.SNP == nil {
		support.SNP = fogvm.CheckSEVAccess()
	}
	return support
}

// openRelay returns the reconciler's part of the configuration, or nil. The relay uses d.rec only once the node runs.
func (k *nodeKeys) openRelay() (_ *reconcile.Confidential, err error) {
	d := k.d
	c := keyrelay.Config{
		Key: d.id.Key, State: d.state, Guests: k.listGuests, Dir: d.dataPath("keys"), OnUnlock: k.recordUnlock, Logger: d.log.With("part", "keys"),
		Keepers: func(instance string) []stmt.Key { return d.rec.KeyKeepers(instance) }, OnChange: func() { d.rec.Kick() },
		Dial: func(ctx context.Context, to stmt.Key) (net.Conn, error) {
			return d.streams.Open(ctx, reconcile.PeerOf(to), keyrelay.Proto)
		},
	}
	if k.tee.Kind == plan.TEESNP {
		c.Certificates = k.attester.Cache
	}
	if k.relay, err = keyrelay.New(c); err != nil || k.keepers == nil {
		return nil, err
	}
	d.streams.Handle(keyrelay.Proto, func(ctx context.Context, from peer.ID, c net.Conn) {
		node, _ := reconcile.KeyOf(from) // a member's ID has a key
		k.relay.Serve(ctx, node, c)
	})
	return &reconcile.Confidential{
		TEE: k.tee.Kind, CBit: k.tee.CBit, ReducedBits: k.tee.ReducedBits, Keepers: k.keepers, Relay: k.relay,
		Network: custody.Network{Name: d.id.Name, Root: d.id.Root, Settings: d.id.Settings},
		Block: func(ctx context.Context, c cid.Cid) ([]byte, error) {
			block, err := d.store.Blocks().Get(ctx, c)
			if err != nil {
				return nil, fmt.Errorf("root node %s: %w", c, err)
			}
			return block.RawData(), nil
		},
	}, nil
}

func (k *nodeKeys) listGuests() (out []keyrelay.Guest) {
	if k.keepers == nil {
		return nil
	}
	for _, m := range []*fogvm.Manager{k.keepers, k.d.vms} {
		for _, g := range m.ConfidentialGuests() {
			out = append(out, keyrelay.Guest{
				ID: g.VM.ID, Boot: g.Status.AgentAt.UnixNano(), Start: g.VM.Confidential.Start,
				Stage: fmt.Sprint(g.Status.Phase, g.Status.Why.Code), Stopping: g.Status.Phase == fogvm.Stopping,
				Call: func(ctx context.Context, call custody.Call) (custody.Reply, error) {
					return m.CallGuest(ctx, g.VM.ID, g.Status.AgentAt, call)
				},
				Attest: func(ctx context.Context, e custody.Evidence) (attest.Evidence, error) {
					return k.attester.Attest(ctx, g.VM.Confidential, e)
				},
			})
		}
	}
	return out
}

// runKeepers works until ctx ends.
func (k *nodeKeys) runKeepers(ctx context.Context) error {
	if k.keepers == nil {
		<-ctx.Done()
		return nil
	}
	return k.keepers.Run(ctx)
}

// hold is fogvm.Manager.Hold for the replicas and the key keepers.
func (k *nodeKeys) hold() {
	if k.d.vms.Hold(); k.keepers != nil {
		k.keepers.Hold()
	}
}

// shutDown stops the replicas, and then the key keepers.
func (k *nodeKeys) shutDown(ctx context.Context) error {
	stopping, stopped := context.WithCancel(ctx)
	go func() { // the reconciler has ended, and the relay must notice that the guests stop
		for range wakeup.Every(stopping, 250*time.Millisecond) {
			k.relay.Kick()
		}
	}()
	err := k.d.vms.Shutdown(ctx)
	if stopped(); k.keepers != nil {
		err = errors.Join(err, k.keepers.Shutdown(ctx))
	}
	return err
}

func (k *nodeKeys) recordUnlock(u keyrelay.Unlock) {
	spec, _ := k.d.state.View().Instance(u.Instance)
	var from []string
	for _, key := range u.From {
		if key == spec.Owner {
			from = append(from, "its owner")
		} else {
			from = append(from, "a guest on "+k.d.recorder.nodeName(key))
		}
	}
	e := history.PastEvent{Kind: kindGotKey, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: u.Launch.Slot}
	e.Text = fmt.Sprintf("passed %s/%d its key, from %s", spec.Name, u.Launch.Slot, strings.Join(from, " and "))
	if u.Launch.IsKeeper() {
		e.Slot, e.Text = wholeInstance, fmt.Sprintf("passed its key keeper the key of %s, from %s", spec.Name, strings.Join(from, " and "))
	}
	if k.tee.Kind == plan.TEESimulated {
		e.Text += " (UNPROTECTED: simulated)"
	}
	k.d.log.Info("this node "+e.Text, "instance", spec.ID, "instance_name", spec.Name)
	k.d.recorder.record(e)
}

func (k *nodeKeys) recordKeeperEvent(v fogvm.Event) {
	if v.Kind != fogvm.NotStarted && (v.Kind != fogvm.Ended || v.Cause == fogvm.CauseAsked) {
		return
	}
	if _, report := k.d.recorder.repeats.shouldReportBurst(kindKeeperLost + v.ID + v.Reason); report {
		k.d.log.Warn("a key keeper has failed, and starts again", "vm", v.ID, "reason", v.Reason)
		k.d.recorder.record(history.PastEvent{Kind: kindKeeperLost, Text: "lost a key keeper, and starts it again: " + v.Reason})
	}
}

// Requests implements api.Keys.
func (k *nodeKeys) Requests(ctx context.Context, instance string) (out api.KeyRequests) {
	out.Requests, out.News = k.relay.Requests(instance)
	out.Keepers, out.Holders = k.relay.Holders(instance)
	out.Endorsement = k.relay.Endorsement(instance)
	if k.tee.Kind == plan.TEESNP {
		var err error
		if out.RevocationLists, err = k.attester.RevocationLists(ctx, slices.Concat(out.Requests, k.relay.Evidence(instance)), k.d.now()); err != nil {
			k.d.log.Warn("an owner gets no current revocation list", "err", err)
		}
	}
	return out
}

// Answer implements api.Keys.
func (k *nodeKeys) Answer(ctx context.Context, instance string, a custody.Answer) error {
	return k.relay.Answer(ctx, instance, a)
}

// Evidence implements api.Keys. The root node of a private pack would entitle its reader to the pack, so only those
// callers get it who may fetch it.
func (k *nodeKeys) Evidence(ctx context.Context, instance string) []custody.Request {
	all := k.relay.Evidence(instance)
	for i, e := range all {
		pack, err := cid.Decode(e.Evidence.Launch.Root)
		if err != nil || !api.CallerOf(ctx).Local && !k.d.mayGetBlock(callingPeer(ctx), pack) {
			all[i].Roots = e.Roots[len(e.Roots)-1:] // the base's
		}
	}
	return all
}

// doctorCheck says what protects confidential guests here.
func (k *nodeKeys) doctorCheck() api.Check {
	c := api.Check{Name: "confidential", State: "ok", Detail: k.tee.Describe()}
	if k.tee.Kind == plan.TEESimulated {
		c.State, c.Fix = "warn", "use --tee simulated only for tests"
	}
	if k.keepers == nil {
		return c
	}
	for _, s := range k.keepers.List() {
		if s.Phase == fogvm.Failed {
			c.State, c.Detail, c.Fix = "warn", c.Detail+"; a key keeper fails: "+s.Reason, "see "+filepath.Join(k.d.dataPath(vmFolder), fogvm.KeyKeepersDir, s.ID, "shim.log")
		}
	}
	return c
}
