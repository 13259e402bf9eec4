// Package guestkeys runs a node's key keepers, and connects its confidential guests to package keyrelay. The node never
// sees the key of an instance.
package guestkeys

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodelog"
	"github.com/formthefog/formation/cmd/internal/node/self/offer"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/node/self/tee"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/hardware"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/keyrelay"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

// Kinds of events about confidential guests.
const (
	kindGotKey     = "got-key"
	kindKeeperLost = "key-keeper-lost"
)

// Keys connects the key relay to the node's VMs, network and API.
type Keys struct {
	cfg      Config
	repeats  *nodelog.RepeatLimiter
	tee      tee.Choice
	attester *tee.Attester
	keepers  *vmhost.Manager // nil if the node never had any
	relay    *keyrelay.Relay
}

// Config has the dependencies of Keys.
type Config struct {
	Settings    config.Config
	Identity    *identity.Identity
	State       *statesync.Replica
	Store       *store.Store
	VMs         *vmhost.Manager // of the replicas
	VMConfig    vmhost.Config   // of that Manager
	MayGetBlock func(peer.ID, cid.Cid) bool
	Events      *events.Recorder
	Warn        func(text string) // tells the operator that the processor is simulated
	Now         func() time.Time
	Logger      *slog.Logger

	// These are called only once the node runs; see keyrelay.Config.
	Keepers  func(instance string) []stmt.Key
	OnChange func()
}

// New chooses the processor, and prepares the Manager of key keepers. Call OpenRelay before the node runs.
func New(c Config) (*Keys, error) {
	k := &Keys{cfg: c, attester: tee.NewAttester(filepath.Join(c.Settings.Data, "keys"), c.Settings.TEECertificates), repeats: nodelog.NewRepeatLimiter(c.Now)}
	if err := k.openKeepers(c.VMConfig); err != nil {
		return nil, err
	}
	return k, nil
}

// Labels returns the node's labels about its processor.
func (k *Keys) Labels() map[string]string { return k.tee.Labels() }

// RunRelay passes keys between guests until ctx ends.
func (k *Keys) RunRelay(ctx context.Context) error { return k.relay.Run(ctx) }

func (k *Keys) openKeepers(c vmhost.Config) (err error) {
	if k.tee, err = tee.Choose(k.cfg.Settings.TEE, k.detectHardware); err != nil {
		return api.Problemf(api.ExitFailed, "%v", err).WithHint("use --tee auto to start without confidential guests on a host that cannot run them")
	}
	k.cfg.Logger.Info(k.tee.Describe())
	if k.tee.Kind == nodelabel.TEESimulated {
		k.cfg.Warn(k.tee.Describe() + "; use --tee simulated only for tests")
	}
	c.Dir = filepath.Join(c.Dir, vmhost.KeyKeepersDir)
	if _, missing := os.Stat(c.Dir); missing != nil && k.tee.Kind == "" {
		return nil
	}
	if accel, _ := k.cfg.VMs.Accel(); accel == "tcg" {
		c.Accel = accel
	}
	c.Templates, c.CheckpointEvery, c.Bridge, c.Strangers = "off", 0, nil, nil
	c.OnEvent, c.Logger = k.recordKeeperEvent, k.cfg.Logger.With("part", "key-keepers")
	if k.keepers, err = vmhost.New(c); err == nil {
		k.keepers.SetDeletedFunc(func(string, string) bool { return true }) // they leave nothing to keep
	}
	return err
}

func (k *Keys) detectHardware() hardware.Support {
	if k.cfg.Settings.VMDriver == vmhost.DriverFake {
		err := errors.New("the fake driver starts no VM")
		return hardware.Support{SNP: err, TDX: err}
	}
	support := hardware.Detect(context.Background(), offer.QEMU.Name)
	if accel, _ := k.cfg.VMs.Accel(); support.SNP == nil && accel != "kvm" {
		support.SNP = errors.New("SEV-SNP needs KVM, and this node emulates its VMs")
	} else if support.SNP == nil {
		support.SNP = vmhost.CheckSEVAccess()
	}
	return support
}

// OpenRelay returns the reconciler's part of the configuration, or nil.
func (k *Keys) OpenRelay(peers serving.Streams) (_ *reconcile.Confidential, err error) {
	c := keyrelay.Config{
		Key: k.cfg.Identity.Key, State: k.cfg.State, Guests: k.listGuests, Dir: filepath.Join(k.cfg.Settings.Data, "keys"),
		OnUnlock: k.recordUnlock, Logger: k.cfg.Logger.With("part", "keys"),
		Keepers: k.cfg.Keepers, OnChange: k.cfg.OnChange,
		Dial: peers.Dialer(keyrelay.Proto),
	}
	if k.tee.Kind == nodelabel.TEESNP {
		c.Certificates = k.attester.Cache
	}
	if k.relay, err = keyrelay.New(c); err != nil || k.keepers == nil {
		return nil, err
	}
	peers.HandleNodes(keyrelay.Proto, k.relay.Serve)
	return &reconcile.Confidential{
		TEE: k.tee.Kind, CBit: k.tee.CBit, ReducedBits: k.tee.ReducedBits, Keepers: k.keepers, Relay: k.relay,
		Network: custody.Network{Name: k.cfg.Identity.Name, Root: k.cfg.Identity.Root, Settings: k.cfg.Identity.Settings},
		Block: func(ctx context.Context, c cid.Cid) ([]byte, error) {
			block, err := k.cfg.Store.Blocks().Get(ctx, c)
			if err != nil {
				return nil, fmt.Errorf("root node %s: %w", c, err)
			}
			return block.RawData(), nil
		},
	}, nil
}

func (k *Keys) listGuests() (out []keyrelay.Guest) {
	if k.keepers == nil {
		return nil
	}
	for _, m := range []*vmhost.Manager{k.keepers, k.cfg.VMs} {
		for _, g := range m.ConfidentialGuests() {
			out = append(out, keyrelay.Guest{
				ID: g.VM.ID, Boot: g.Status.AgentAt.UnixNano(), Start: g.VM.Confidential.Start,
				Stage: fmt.Sprint(g.Status.Phase, g.Status.Why.Code), Stopping: g.Status.Phase == vmspec.Stopping,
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

// RunKeepers works until ctx ends.
func (k *Keys) RunKeepers(ctx context.Context) error {
	if k.keepers == nil {
		<-ctx.Done()
		return nil
	}
	return k.keepers.Run(ctx)
}

// Hold is vmhost.Manager.Hold for the replicas and the key keepers.
func (k *Keys) Hold() {
	k.cfg.VMs.Hold()
	if k.keepers != nil {
		k.keepers.Hold()
	}
}

// ShutDown stops the replicas, and then the key keepers.
func (k *Keys) ShutDown(ctx context.Context) error {
	stopping, stopped := context.WithCancel(ctx)
	go func() { // the reconciler has ended, and the relay must notice that the guests stop
		for range wakeup.Every(stopping, 250*time.Millisecond) {
			k.relay.Kick()
		}
	}()
	err := k.cfg.VMs.Shutdown(ctx)
	stopped()
	if k.keepers != nil {
		err = errors.Join(err, k.keepers.Shutdown(ctx))
	}
	return err
}

func (k *Keys) recordUnlock(u keyrelay.Unlock) {
	spec, _ := k.cfg.State.View().Instance(u.Instance)
	var from []string
	for _, key := range u.From {
		if key == spec.Owner {
			from = append(from, "its owner")
		} else {
			from = append(from, "a guest on "+k.cfg.Events.NodeName(key))
		}
	}
	e := history.PastEvent{Kind: kindGotKey, Instance: spec.ID, Name: spec.Name, Owner: spec.Owner, Slot: u.Launch.Slot}
	e.Text = fmt.Sprintf("passed %s/%d its key, from %s", spec.Name, u.Launch.Slot, strings.Join(from, " and "))
	if u.Launch.IsKeeper() {
		e.Slot, e.Text = events.WholeInstance, fmt.Sprintf("passed its key keeper the key of %s, from %s", spec.Name, strings.Join(from, " and "))
	}
	if k.tee.Kind == nodelabel.TEESimulated {
		e.Text += " (UNPROTECTED: simulated)"
	}
	k.cfg.Logger.Info("this node "+e.Text, "instance", spec.ID, "instance_name", spec.Name)
	k.cfg.Events.Record(e)
}

func (k *Keys) recordKeeperEvent(v vmhost.Event) {
	if v.Kind != vmhost.NotStarted && (v.Kind != vmhost.Ended || v.Cause == vmhost.CauseAsked) {
		return
	}
	if _, report := k.repeats.ShouldReportBurst(kindKeeperLost + v.ID + v.Reason); report {
		k.cfg.Logger.Warn("a key keeper has failed, and starts again", "vm", v.ID, "reason", v.Reason)
		k.cfg.Events.Record(history.PastEvent{Kind: kindKeeperLost, Text: "lost a key keeper, and starts it again: " + v.Reason})
	}
}

// Requests implements api.Keys.
func (k *Keys) Requests(ctx context.Context, instance string) (out api.KeyRequests) {
	out.Requests, out.News = k.relay.Requests(instance)
	out.Keepers, out.Holders = k.relay.Holders(instance)
	out.Endorsement = k.relay.Endorsement(instance)
	if k.tee.Kind == nodelabel.TEESNP {
		var err error
		if out.RevocationLists, err = k.attester.RevocationLists(ctx, slices.Concat(out.Requests, k.relay.Evidence(instance)), k.cfg.Now()); err != nil {
			k.cfg.Logger.Warn("an owner gets no current revocation list", "err", err)
		}
	}
	return out
}

// Answer implements api.Keys.
func (k *Keys) Answer(ctx context.Context, instance string, a custody.Answer) error {
	return k.relay.Answer(ctx, instance, a)
}

// Evidence implements api.Keys. The root node of a private pack would entitle its reader to the pack, so only those
// callers get it who may fetch it.
func (k *Keys) Evidence(ctx context.Context, instance string) []custody.Request {
	all := k.relay.Evidence(instance)
	for i, e := range all {
		pack, err := cid.Decode(e.Evidence.Launch.Root)
		if err != nil || !api.CallerOf(ctx).Local && !k.cfg.MayGetBlock(serving.CallingPeer(ctx), pack) {
			all[i].Roots = e.Roots[len(e.Roots)-1:] // the base's
		}
	}
	return all
}

// Check says what protects confidential guests here.
func (k *Keys) Check() api.Check {
	c := api.Check{Name: "confidential", State: "ok", Detail: k.tee.Describe()}
	if k.tee.Kind == nodelabel.TEESimulated {
		c.State, c.Fix = "warn", "use --tee simulated only for tests"
	}
	if k.keepers == nil {
		return c
	}
	for _, s := range k.keepers.List() {
		if s.Phase == vmspec.Failed {
			c.State, c.Detail, c.Fix = "warn", c.Detail+"; a key keeper fails: "+s.Reason, "see "+
				filepath.Join(k.cfg.VMConfig.Dir, vmhost.KeyKeepersDir, s.ID, "shim.log")
		}
	}
	return c
}
