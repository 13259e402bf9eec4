package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/automerge"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/eventlog"
	"github.com/formthefog/formation/internal/node/flowlog"
	"github.com/formthefog/formation/internal/node/jobs/runner"
	"github.com/formthefog/formation/internal/node/nodekeys"
	"github.com/formthefog/formation/internal/node/packguard"
	"github.com/formthefog/formation/internal/node/published"
	"github.com/formthefog/formation/internal/node/refusals"
	"github.com/formthefog/formation/internal/node/sitelog"
	"github.com/formthefog/formation/internal/node/usage/ledger"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/replication/copies"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/tools"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/p2p/panics"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/wg"
)

// gcPercent trades a little CPU for memory: garbage would double the small heap of an idle node.
const gcPercent = 50

// run runs a node until a signal arrives or ctx ends. file is the configuration file, if any.
func run(ctx context.Context, c config.Config, file string, stdout, stderr io.Writer) error {
	names := &atomic.Pointer[func(stmt.Key) string]{}
	log := slog.New(nodeNamer{newLogger(c, stderr).Handler(), names})
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	panics.LogTo(log)
	d := &formd{cfg: c, file: file, mesh: &mesh{}, log: log, names: names, stdout: stdout, stderr: stderr, now: wallClock, started: time.Now()}
	d.log = slog.New(instanceNamer{Handler: log.Handler(), lookup: d.loggedInstance})
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	d.stop = stop
	defer watchSignals(log, func(s *signalError) { stop(s) })()
	for _, w := range c.Warnings() {
		d.warnAtStart(w)
	}
	if err := d.open(); err != nil {
		if d.recorder != nil {
			d.recorder.recordFailedStart(err)
		}
		return errors.Join(err, d.close())
	}
	err := errors.Join(d.serve(ctx), d.close())
	if err == nil && errors.Is(context.Cause(ctx), errHostShutdown) && os.Getenv("NOTIFY_SOCKET") != "" {
		return errHostShutdown
	}
	return err
}

func newLogger(c config.Config, w io.Writer) *slog.Logger {
	level := map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError,
	}[c.LogLevel]
	options := &slog.HandlerOptions{Level: level, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == "reason" && a.Value.Kind() == slog.KindString { // p2p logs a peer's refusal verbatim
			a.Value = slog.StringValue(phrase.Refusal(a.Value.String()))
		}
		return a
	}}
	var h slog.Handler = slog.NewTextHandler(w, options)
	if c.LogFormat == "json" {
		h = slog.NewJSONHandler(w, options)
	}
	return slog.New(dedupHandler{Handler: h, repeats: newRepeatLimiter(time.Now)})
}

// formd is one node. Its parts are listed in the order in which they are opened.
type formd struct {
	cfg            config.Config
	file           string // the source of cfg; may be empty
	log            *slog.Logger
	names          *atomic.Pointer[func(stmt.Key) string] // formats node names for log
	logView        atomic.Pointer[crdt.View]              // provides instance names for log
	stdout, stderr io.Writer
	now            func() time.Time
	sim            simulation
	started        time.Time
	stop           context.CancelCauseFunc // ends serve
	isLeaving      atomic.Bool             // see shutDown

	lock       *os.File
	run        uint64     // see reconcile.HostRunID
	owners     ownerCache // used only by observeNode
	limits     limitCache // used only by observeNode
	history    *eventlog.Log
	placements *eventlog.Log // where replicas ran
	recorder   *eventRecorder
	id         *identity
	accept     *acceptance
	published  *publishedTicket
	store      *store.Store
	state      *crdt.Replica
	guard      *packguard.Guard
	catalogue  *published.Catalogue
	membership *ownMembership
	admission  *admission
	node       *p2p.Node
	mesh       *mesh
	flows      *flowlog.Log
	accessLog  *sitelog.Log // may be nil
	vms        *fogvm.Manager
	keys       *nodeKeys
	streams    checkedStreams
	prober     *reconcile.Prober
	secrets    *reconcile.SecretStore
	leases     *reconcile.Leases
	copies     *copies.Service
	rec        *reconcile.Reconciler
	clocks     *clockWatch
	uses       *useRecorder
	backups    *nodeBackups
	jobs       *runner.Runner
	usage      *ledger.Ledger
	disk       *diskOffer
	record     crdt.Node
	warnings   []string

	strangerLimits api.StrangerLimits

	gateway string // host:port, or off
	public  *publicPorts
	sites   *publicSites // nil unless this node is an ingress

	metrics *prometheus.Registry
	servers []server
	peers   *peerListener
	serving bool // serve has begun, so the parts close themselves
}

// open creates every part and opens the listeners, but starts nothing. close releases them.
func (d *formd) open() error {
	steps := []struct {
		name string
		do   func() error
	}{
		{"bridge", d.checkBridge},
		{"data directory", d.openData},
		{"store", d.openStore},
		{"state", d.openState},
		{"network", d.openNetwork},
		{"VMs", d.openVMs},
		{"reconciler", d.openReconciler},
		{"backups", d.openBackups},
		{"jobs", d.openJobs},
		{"usage", d.openUsage},
		{"api", d.openAPI},
		{"ingress", d.openIngress},
		{"gateway", d.openGateway}, // last, so that its default takes no port that a setting names
	}
	for _, s := range steps {
		if err := s.do(); err != nil {
			return explainOpenError(d.cfg, s.name, err)
		}
	}
	return nil
}

func (d *formd) openData() (err error) {
	if d.cfg.Data, err = filepath.Abs(d.cfg.Data); err != nil {
		return err
	}
	if d.lock, err = lockData(d.cfg.Data); err != nil {
		return err
	}
	if err := d.setFormerNodeAside(); err != nil {
		return err
	}
	if d.run, err = reconcile.HostRunID(d.cfg.Data); err != nil {
		return err
	}
	if d.id, err = loadIdentity(d.cfg, d.now()); err != nil {
		return err
	}
	if err := nodekeys.ClearEnvironment(); err != nil {
		return err
	}
	notes, warnings := d.id.keys.encryptPlain()
	for _, text := range notes {
		fmt.Fprintln(d.stderr, "formd: "+text)
	}
	for _, w := range slices.Concat(d.id.warnings, warnings) {
		d.warnAtStart(w)
	}
	if d.id.keys.password.IsSet() {
		debug.FreeOSMemory() // each key took 64 MiB to open
	}
	d.published = &publishedTicket{path: d.dataPath("public-ticket"), onChange: func() {}}
	if err := d.published.load(); err != nil {
		return err
	}
	d.log = d.log.With("node", d.id.nodeKey().String())
	if name := resolveNodeName(d.cfg.Name); name != "" {
		d.log = d.log.With("name", name)
	}
	d.openHistory()
	for _, k := range d.id.Operators {
		if word := k.String(); !slices.Contains(d.cfg.Operator, word) {
			d.cfg.Operator = append(slices.Clone(d.cfg.Operator), word)
		}
	}
	if d.accept, err = newAcceptance(d.cfg, d.id.hasJoined(), d.dataPath("operators.json")); err != nil {
		return err
	}
	d.accept.refusals, err = refusals.Open(d.dataPath("refusals.json"))
	return err
}

// openHistory opens the history and records the start of this run.
func (d *formd) openHistory() {
	version, file := versionText(), cmp.Or(d.file, "none")
	d.log.Info("formd starts", "version", version, "network", d.shownNetworkName(), "config", file, "data", d.cfg.Data)
	d.history = eventlog.Open(d.dataPath("history"), history.DefaultLimits, d.log.With("part", "history"))
	d.placements = eventlog.Open(filepath.Join(d.dataPath("history"), "placement"), history.DefaultLimits, d.log.With("part", "history"))
	d.recorder = &eventRecorder{
		self: d.id.nodeKey(), name: resolveNodeName(d.cfg.Name), log: d.log, history: d.history, now: d.now, repeats: newRepeatLimiter(d.now), names: d.names, vmEnds: map[fogvm.Cause]uint64{}, suppressedVMs: map[string]bool{},
		replica: func(vm string) reconcile.Replica { return d.rec.ReplicaOf(vm) }, placementLog: d.placements,
	}
	d.recorder.recordStart(version, d.cfg, d.dataPath("last-config.toml"))
}

func (d *formd) dataPath(name string) string { return filepath.Join(d.cfg.Data, name) }

func (d *formd) openStore() (err error) {
	if d.store, err = store.Open(store.Config{Dir: d.dataPath("store"), Privacy: d, Logger: d.log.With("part", "store")}); err != nil {
		return err
	}
	d.guard, err = packguard.Open(d.dataPath("private-packs.json"), d.store, func() *crdt.View { return d.state.View() })
	return err
}

func (d *formd) openState() (err error) {
	// The folder is missing if the first start failed before this point.
	_, err = os.Stat(d.dataPath("state"))
	returning := err == nil && !d.id.First
	d.state, err = crdt.Open(crdt.ReplicaConfig{
		Dir: d.dataPath("state"), Key: d.id.Key, Network: d.id.networkID(), Root: d.id.Root, RootKey: d.id.RootKey,
		Engine: automerge.New(), Returning: returning, Run: d.run, Now: d.now, Boot: boottime.Now, Logger: d.log.With("part", "crdt"),
		// No peer can offend before d.node is set.
		Offence: func(p peer.ID, reason crdt.Reason) { d.node.Offence(p, reason.String()) },
	})
	if err != nil {
		return err
	}
	d.updateLogNames(d.state.View())
	// The operator of a node that joined with a public ticket has asked for that network's members.
	d.accept.view, d.accept.policy.Public = d.state.View, d.accept.policy.Public || d.accept.policy.Members && d.id.hasPublicTicket()
	if d.id.Member != nil {
		// The state may already contain a revocation of this membership.
		if _, err := d.state.Submit(context.Background(), d.id.Member); err != nil && !errors.Is(err, crdt.ErrStale) {
			return fmt.Errorf("own membership: %w", err)
		}
	}
	d.membership = newOwnMembership(d.id, d.state, d.log, func() error { return d.id.save(d.dataPath("network.json")) })
	if d.id.RootKey != nil {
		if err := d.state.SetAnyOwner(context.Background(), d.accept.policy.Any && !d.state.View().Public()); err != nil {
			return fmt.Errorf("admit owners: %w", err)
		}
	}
	return nil
}

func (d *formd) openNetwork() (err error) {
	if d.admission, err = newAdmission(d.id, d.state, d.now); err != nil {
		return err
	}
	d.admission.yieldedToTwin, d.admission.removed = d.state.YieldedToTwin(), d.membership.removed
	c := p2p.Config{
		// Use the full ID: a client that knows only an address reads the network ID from the
		// protocol names, and signs its session for that network.
		Key: d.id.Key, Network: d.id.networkID().String(), Listen: d.cfg.Listen, TCP: d.sim.tcp,
		Bootstrap: slices.Concat(d.cfg.Bootstrap, d.id.Bootstrap, knownAddrs(d.state.View(), d.id.nodeKey())),
		Dir:       d.dataPath("p2p"), Blocks: d.store.Blocks(), Source: d.store.Source(), MayGet: d.mayGetBlock,
		MDNS: !d.cfg.NoMDNS, Portmap: !d.cfg.NoPortmap, Admission: d.admission, Refused: d.membership.handleRefusalProof, Logger: d.log.With("part", "p2p"),
		Background: []string{reconcile.ProtoProbe}, Numerous: []string{copies.Proto}, Tunnels: []string{api.ProtoPublic, api.ProtoProxy},
	}
	if d.mesh.key, err = loadMeshKey(d.dataPath("mesh.key")); err != nil {
		return err
	}
	if d.mesh.space, err = wg.NewSpace(d.id.networkID(), d.id.Full().Prefix4); err != nil {
		return err
	}
	d.mesh.address6 = d.mesh.space.Address6(policy.Party{Node: d.id.nodeKey()}.Identity())
	c.Inner = d.mesh.addressPrefixes()
	if err := d.openPort(c); err != nil {
		return err
	}
	if err := d.openCarrier(); err != nil {
		return err
	}
	return d.openDevice()
}

// warnAtStart prints a warning and saves it for doctor; see splitWarning for its form.
func (d *formd) warnAtStart(text string) {
	d.warnings = append(d.warnings, text)
	fmt.Fprintln(d.stderr, "formd: "+text)
}

func (d *formd) openVMs() error {
	if err := fogvm.NoCore(); err != nil { // keys and secrets are in memory
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c := fogvm.Config{
		Dir: d.dataPath(vmFolder), Accel: d.cfg.Accel, Driver: d.cfg.VMDriver, Fake: d.sim.vms, ShimCommand: []string{self, "vm"},
		Templates: d.cfg.VMTemplates, CheckpointEvery: time.Duration(d.cfg.CheckpointEvery),
		OnEvent: d.recorder.recordVMEvent, Logger: d.log.With("part", "fogvm"), MostVolumeBytes: d.mostVolumeBytes,
	}
	if c.Egress, err = config.ParseNetworks(d.cfg.AllowEgress); err != nil {
		return usageProblem(err)
	}
	if c.Strangers, err = d.openStrangerPolicy(); err != nil {
		return err
	}
	if c.Driver == fogvm.DriverQEMU {
		if runtime.GOARCH != vmArch {
			d.warnAtStart("this node offers no capacity: VMs run only on " + vmArch + ", and its processor is " + runtime.GOARCH)
		} else if missing := tools.Missing(vmTools); len(missing) > 0 {
			detail, fix := tools.DescribeMissing(missing)
			d.warnAtStart("this node offers no capacity: " + detail + "; " + fix + ", and restart formd")
		}
		if c.GuestBinary, err = findGuestBinary(); err != nil {
			return err
		}
	}
	if c.Bridge = d.bridgeConfig(d.id.Full().Prefix4); c.Bridge != nil {
		c.Bridge.Node = d.id.nodeKey().String()
	}
	if d.vms, err = fogvm.New(c); err != nil {
		return bridgeProblem(err)
	}
	if _, warning := d.vms.Accel(); warning != "" {
		d.warnAtStart(warning)
	}
	return d.openKeepers(c)
}

func (d *formd) openReconciler() (err error) {
	d.membership.peers = d.node
	d.store.SetFetcher(fetcher{d.node})
	d.streams = checkedStreams{Node: d.node, view: d.state.View, caller: d.admission.callerOf, refused: newRefusalLog(d.log.With("part", "api"), d.now)}
	d.state.SetTransport(d.node, d.streams)
	if d.record, err = d.buildNodeRecord(); err != nil {
		return err
	}
	d.prober = reconcile.NewProber(reconcile.ProberConfig{
		Self: d.id.nodeKey(), Streams: d.streams, View: d.state.View, Key: d.id.Key, Gossip: d.node, Logger: d.log.With("part", "live"),
	})
	if err := os.MkdirAll(d.dataPath("leases"), 0o700); err != nil {
		return err
	}
	d.leases, err = reconcile.NewLeases(reconcile.LeasesConfig{
		Self: d.id.nodeKey(), Streams: d.streams, View: d.state.View, VMs: d.vms, Pause: d.vms.Pause, Dir: d.dataPath("leases"), Run: d.run, YieldedToTwin: d.state.YieldedToTwin(),
		Ready: func() bool { return d.rec.Deciding() }, Logger: d.log.With("part", "leases"),
	})
	if err != nil {
		return err
	}
	if err := d.openCopies(); err != nil {
		return err
	}
	d.disk = &diskOffer{cfg: d.cfg, isDiskWritable: d.isDiskWritable, log: d.log}
	d.disk.bytes.Store(d.record.Total.Disk)
	d.openCatalogue()
	d.secrets = reconcile.NewSecretStore(reconcile.SecretStoreConfig{
		Key: d.id.Key, Streams: d.streams, View: d.state.View, Dir: d.dataPath("secrets"),
		World: func() plan.World {
			if !d.rec.Deciding() {
				return plan.World{} // placement is not known yet
			}
			return d.rec.WorldOf(d.state.View())
		},
		Logger: d.log.With("part", "secrets"),
	})
	confidential, err := d.keys.openRelay()
	if err != nil {
		return err
	}
	d.rec, err = reconcile.New(reconcile.Config{
		Self: d.id.nodeKey(), State: d.state, View: d.state.View, Loaded: d.state.View(), YieldedToTwin: d.state.YieldedToTwin(), Removed: d.membership.removed, Unserve: d.waitForIngressEnd, NeverAdmitted: d.membership.isBarred, Content: guardedStore{d.store, d.guard}, Keeper: publishingKeeper{d.store, d.catalogue}, VMs: d.vms, Liveness: d.prober, Vault: d.secrets, Leases: d.leases, Copies: d.copies,
		SetDeletedFunc: d.vms.SetDeletedFunc, AsideDisks: d.vms.AsideDisks, SetStandbyVMs: d.vms.SetStandbyVMs,
		CheckpointPacks: d.earlierPacks, RenameOutdatedDisks: d.vms.RenameOutdatedDisks, CutStopShort: d.vms.CutStopShort,
		OpenExec: d.vms.OpenExec, Streams: d.streams, Confidential: confidential,
		StartsBeside: d.bridgeConfig(d.id.Full().Prefix4) == nil, // on a bridge, both VMs would have one address
		Dir:          d.dataPath("reconcile"), Node: d.record, Disk: d.disk.bytes.Load, Writes: d.isDiskWritable, Addrs: d.node.Addrs, Mesh: d.mesh.publishedIdentity, GuestMesh: d.guestMesh(), Accepts: d.accept.acceptsInstancesOf,
		Operators:   d.namedOperators,
		AcceptLabel: d.accept.policyLabel, Refuses: d.accept.refusalOf, Labels: d.termsLabels, TakeoverDelay: time.Duration(d.cfg.TakeoverDelay),
		Hysteresis: planHysteresis(d.cfg), Woke: d.node.Recheck, CutOff: d.isCutOff, Decided: d.recorder.recordDecision,
		Logger: d.log.With("part", "reconcile"),
	})
	if err != nil {
		return err
	}
	d.accept.onChange = d.rec.Kick
	return nil
}

// isDiskWritable reports whether the state and the lease votes can be written.
func (d *formd) isDiskWritable() bool {
	return !d.state.Lag().Behind && d.leases.VoteWriteError() == ""
}

// planHysteresis converts rebalance-after for package plan, where a negative value means never.
func planHysteresis(c config.Config) time.Duration {
	if c.RebalanceAfter == 0 {
		return -1
	}
	return time.Duration(c.RebalanceAfter)
}

// serve runs every part until ctx ends. It then shuts down in order: requests and decisions, the
// VMs (with --stop-vms or the host), and last the state and the network.
func (d *formd) serve(ctx context.Context) error {
	d.serving = true
	base, endBase := context.WithCancel(context.WithoutCancel(ctx))
	defer endBase()
	below, baseCtx := errgroup.WithContext(base)
	below.Go(func() error { return wrapPartError("p2p", d.node.Run(baseCtx)) })
	below.Go(func() error { return wrapPartError("mesh", d.mesh.carrier.Run(baseCtx)) })
	below.Go(func() error {
		return wrapPartError("mesh", d.mesh.runDevice(baseCtx, d.state.Watch(baseCtx), d.id.nodeKey(), d.prober.Dead, d.rec.Kick))
	})
	below.Go(func() error { d.newGuestStations().run(baseCtx); return nil })
	below.Go(func() error { return wrapPartError("state", d.state.Run(baseCtx)) })
	below.Go(func() error {
		for v := range d.state.Watch(baseCtx) {
			d.updateLogNames(v)
		}
		return nil
	})
	below.Go(func() error { d.flows.Run(baseCtx); return nil })
	below.Go(func() error { d.leaveToTwin(baseCtx); return nil })
	below.Go(func() error { d.clearResolvedTwin(baseCtx); return nil })
	below.Go(func() error { d.membership.run(baseCtx, d.state.Watch(baseCtx), d.rec.Kick); return nil })
	below.Go(func() error { d.reportRemoval(baseCtx); return nil })
	below.Go(func() error { return wrapPartError("VMs", d.vms.Run(baseCtx)) })
	below.Go(func() error { return wrapPartError("key keepers", d.keys.runKeepers(baseCtx)) })
	below.Go(func() error { return wrapPartError("keys", d.keys.relay.Run(baseCtx)) })
	below.Go(func() error { return wrapPartError("passwords", d.runSiteGate(baseCtx)) })
	if d.accessLog != nil {
		below.Go(func() error { d.accessLog.Run(baseCtx); return nil })
	}
	below.Go(func() error { return wrapPartError("usage", d.usage.Run(baseCtx)) })
	below.Go(func() error { return wrapPartError("copies", d.copies.Run(baseCtx)) })
	below.Go(func() error {
		d.admission.dropRevokedPeers(baseCtx, d.state.Watch(baseCtx), d.node, d.log.With("part", "admission"))
		return nil
	})

	above, workCtx := errgroup.WithContext(ctx)
	above.Go(func() error { return wrapPartError("liveness", d.prober.Run(workCtx)) })
	above.Go(func() error { return wrapPartError("secrets", d.secrets.Run(workCtx)) })
	above.Go(func() error { return wrapPartError("leases", d.leases.Run(workCtx)) })
	above.Go(func() error { return wrapPartError("reconciler", d.rec.Run(workCtx)) })
	above.Go(func() error { d.ageDeadNodes(workCtx); return nil })
	if d.record.Total != (crdt.Resources{}) { // otherwise no VM can start here
		above.Go(func() error { d.disk.run(workCtx, d.rec.Kick); return nil })
	}
	above.Go(func() error { d.recorder.watchNode(workCtx, d.observeNode); return nil })
	above.Go(func() error { d.uses.run(workCtx); return nil })
	above.Go(func() error { d.guard.Run(workCtx, d.state.Watch(workCtx), d.log); return nil })
	above.Go(func() error { return wrapPartError("backups", d.backups.run(workCtx)) })
	above.Go(func() error { return wrapPartError("jobs", d.jobs.Run(workCtx)) })
	above.Go(func() error { d.clocks.run(workCtx); return nil })
	above.Go(func() error { d.upgradeRelayedConns(workCtx); return nil })
	for _, s := range d.servers {
		above.Go(func() error { return s.serve(workCtx) })
	}
	if d.sites != nil {
		above.Go(func() error {
			return wrapPartError("ingress", d.sites.run(workCtx, d.state.Watch(workCtx), d.membership.removed, d.state.YieldedToTwin()))
		})
	}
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
	defer context.AfterFunc(ctx, d.keys.hold)()
	err := above.Wait()
	d.recorder.recordStop(context.Cause(ctx), err)
	d.keys.hold()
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
		if d.mesh.host != nil {
			d.mesh.host.close()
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
	errs = append(errs, d.sites.close())
	if d.mesh.socket != nil {
		errs = append(errs, d.mesh.socket.Close())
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

// fetcher connects the store to the network. It embeds the node, because the store also looks for
// optional methods that store.Fetcher does not list.
type fetcher struct{ *p2p.Node }

// Without ID, a node cannot distinguish its own share of a fetch from the shares of other nodes.
var _ interface {
	store.Fetcher
	ID() peer.ID
	Peers() []peer.ID
} = fetcher{}

// Broke reports a peer that sent other blocks than it was asked for.
func (f fetcher) Broke(p peer.ID, err error) { f.Node.Broke(p, p2p.Blocks, err) }
