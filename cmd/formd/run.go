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
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/net/nodemesh"
	"github.com/formthefog/formation/cmd/internal/node/net/publicports"
	"github.com/formthefog/formation/cmd/internal/node/net/publicsites"
	"github.com/formthefog/formation/cmd/internal/node/net/sitelog"
	"github.com/formthefog/formation/cmd/internal/node/replicas/backuphost"
	"github.com/formthefog/formation/cmd/internal/node/replicas/details"
	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/runner"
	"github.com/formthefog/formation/cmd/internal/node/replicas/packaccess"
	"github.com/formthefog/formation/cmd/internal/node/replicas/packs"
	"github.com/formthefog/formation/cmd/internal/node/replicas/published"
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/replicas/variablekeys"
	"github.com/formthefog/formation/cmd/internal/node/report/doctor"
	"github.com/formthefog/formation/cmd/internal/node/report/eventlog"
	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/report/metrics"
	"github.com/formthefog/formation/cmd/internal/node/report/notifier"
	"github.com/formthefog/formation/cmd/internal/node/report/usage/ledger"
	"github.com/formthefog/formation/cmd/internal/node/requests/admission"
	"github.com/formthefog/formation/cmd/internal/node/requests/guestkeys"
	"github.com/formthefog/formation/cmd/internal/node/self/diskwatch"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/node/self/nodekeys"
	"github.com/formthefog/formation/cmd/internal/node/self/nodelog"
	"github.com/formthefog/formation/cmd/internal/node/self/offer"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/node/self/terms"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/automerge"
	planworld "github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
)

// gcPercent trades a little CPU for memory: garbage would double the small heap of an idle node.
const gcPercent = 50

// run runs a node until a signal arrives or ctx ends. file is the configuration file, if any.
func run(ctx context.Context, c config.Config, file string, stdout, stderr io.Writer) error {
	d := newNode(c, stdout, stderr)
	d.file = file
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	panics.LogTo(d.log)
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	d.stop = stop
	defer watchSignals(d.log, func(s *signalError) { stop(s) })()
	for _, w := range c.Warnings() {
		d.warnAtStart(w)
	}
	if err := d.open(); err != nil {
		if d.recorder != nil {
			d.recorder.RecordFailedStart(err)
		}
		return errors.Join(err, d.close())
	}
	err := errors.Join(d.serve(ctx), d.close())
	if err == nil && errors.Is(context.Cause(ctx), errHostShutdown) && os.Getenv("NOTIFY_SOCKET") != "" {
		return errHostShutdown
	}
	return err
}

// formd is one node. Its parts are listed in the order in which they are opened.
type formd struct {
	cfg            config.Config
	file           string // the source of cfg; may be empty
	log            *slog.Logger
	names          nodelog.Names
	stdout, stderr io.Writer
	now            func() time.Time
	sim            simulation
	started        time.Time
	stop           context.CancelCauseFunc // ends serve
	isLeaving      atomic.Bool             // see shutDown

	lock       *os.File
	run        uint64 // see reconcile.HostRunID
	history    *eventlog.Log
	placements *eventlog.Log // where replicas ran
	recorder   *events.Recorder
	id         *identity.Identity
	terms      *terms.Terms
	published  *identity.PublishedTicket
	store      *store.Store
	state      *statesync.Replica
	packAccess *packaccess.Rules
	catalogue  *published.Catalogue
	membership *membership.Own
	admission  *admission.Admission
	node       *p2p.Node
	mesh       *nodemesh.Mesh
	flows      *flowlog.Log
	accessLog  *sitelog.Log // may be nil
	vms        *vmhost.Manager
	keys       *guestkeys.Keys
	streams    serving.Streams
	prober     *reconcile.Prober
	secrets    *reconcile.SecretStore
	variables  *variablekeys.Store
	details    *details.Store
	leases     *reconcile.Leases
	copies     *copies.Service
	rec        *reconcile.Reconciler
	doctor     *doctor.Doctor
	uses       *events.UseRecorder
	backups    *backuphost.Host
	kernels    *packs.Kernels
	notifier   *notifier.Notifier
	jobs       *runner.Runner
	usage      *ledger.Ledger
	disk       *offer.Disk
	diskWatch  *diskwatch.Watch
	record     crdt.Node
	warnings   []string

	strangerLimits api.StrangerLimits

	gateway  string // host:port, or off
	public   *publicports.Ports
	visitors int                 // see offer.Visitors
	sites    *publicsites.Server // nil unless this node is an ingress

	metrics *metrics.Metrics
	servers []server
	serving bool // serve has begun, so the parts close themselves
}

func newNode(c config.Config, stdout, stderr io.Writer) *formd {
	d := &formd{cfg: c, stdout: stdout, stderr: stderr, now: wallClock(), started: time.Now()}
	d.log = d.names.AddTo(nodelog.New(c, stderr))
	return d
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
		{"store", d.openPackAccess},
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
	if d.id, err = identity.Load(d.cfg, d.now()); err != nil {
		return err
	}
	if err := nodekeys.ClearEnvironment(); err != nil {
		return err
	}
	notes, warnings := d.id.EncryptPlainKeys()
	for _, text := range notes {
		fmt.Fprintln(d.stderr, "formd: "+text)
	}
	for _, w := range slices.Concat(d.id.Warnings, warnings) {
		d.warnAtStart(w)
	}
	if d.id.Password().IsSet() {
		debug.FreeOSMemory() // each key took 64 MiB to open
	}
	if d.published, err = identity.LoadPublishedTicket(d.dataPath("public-ticket")); err != nil {
		return err
	}
	d.log = d.log.With("node", d.id.NodeKey().String())
	if name := resolveNodeName(d.cfg.Name); name != "" {
		d.log = d.log.With("name", name)
	}
	d.openHistory()
	for _, k := range d.id.Operators {
		if word := k.String(); !slices.Contains(d.cfg.Operator, word) {
			d.cfg.Operator = append(slices.Clone(d.cfg.Operator), word)
		}
	}
	d.terms, err = terms.New(terms.Config{Settings: d.cfg, Identity: d.id, View: func() *crdt.View { return d.state.View() }, OnChange: func() { d.rec.Kick() }})
	return err
}

// openHistory opens the history and records the start of this run.
func (d *formd) openHistory() {
	version, file := versionText(), cmp.Or(d.file, "none")
	d.log.Info("formd starts", "version", version, "network", d.shownNetworkName(), "config", file, "data", d.cfg.Data)
	d.history = eventlog.Open(d.dataPath("history"), history.DefaultLimits, d.log.With("part", "history"))
	d.placements = eventlog.Open(filepath.Join(d.dataPath("history"), "placement"), history.DefaultLimits, d.log.With("part", "history"))
	d.recorder = events.New(events.Config{
		Self: d.id.NodeKey(), Name: resolveNodeName(d.cfg.Name), History: d.history, Placements: d.placements, ShowNode: d.names.ShowNode,
		Replica: func(vm string) reconcile.Replica { return d.rec.ReplicaOf(vm) }, Now: d.now, Logger: d.log,
	})
	d.recorder.RecordStart(version, d.cfg, d.dataPath("last-config.toml"))
}

func (d *formd) dataPath(name string) string { return filepath.Join(d.cfg.Data, name) }

func (d *formd) openStore() (err error) {
	if d.store, err = store.Open(store.Config{Dir: d.dataPath("store"), Privacy: d, Logger: d.log.With("part", "store")}); err != nil {
		return err
	}
	for _, text := range d.store.Repairs() {
		d.warnAtStart(text)
	}
	return nil
}

func (d *formd) openState() (err error) {
	// The folder is missing if the first start failed before this point.
	_, err = os.Stat(d.dataPath("state"))
	returning := err == nil && !d.id.First
	d.state, err = statesync.Open(statesync.ReplicaConfig{
		Dir: d.dataPath("state"), Key: d.id.Key, Network: d.id.Network(), Root: d.id.Root, RootKey: d.id.RootKey,
		Engine: automerge.New(), Returning: returning, Run: d.run, Now: d.now, Boot: boottime.Now, Logger: d.log.With("part", "crdt"),
		// No peer can offend before d.node is set.
		Offence: func(p peer.ID, reason statesync.Reason) { d.node.Offence(p, reason.String()) },
	})
	if err != nil {
		return err
	}
	d.names.Update(d.state.View())
	if d.id.Member != nil {
		// The state may already contain a revocation of this membership.
		if _, err := d.state.Submit(context.Background(), d.id.Member); err != nil && !errors.Is(err, crdt.ErrStale) {
			return fmt.Errorf("own membership: %w", err)
		}
	}
	d.recorder.FollowProtected(d.state.View())
	d.membership = membership.New(membership.Config{Identity: d.id, State: d.state, IsAlive: d.isAlive, Logger: d.log})
	if d.id.RootKey != nil {
		if err := d.state.SetAnyOwner(context.Background(), d.terms.Accept.Any && !d.state.View().Public()); err != nil {
			return fmt.Errorf("admit owners: %w", err)
		}
	}
	return nil
}

func (d *formd) openNetwork() (err error) {
	if d.visitors, err = offer.Visitors(); err != nil {
		return err
	}
	if d.admission, err = admission.New(admission.Config{
		Identity: d.id, State: d.state, Now: d.now, YieldedToTwin: d.state.YieldedToTwin(), Removed: d.membership.Removed(),
	}); err != nil {
		return err
	}
	c := p2p.Config{
		// Use the full ID: a client that knows only an address reads the network ID from the
		// protocol names, and signs its session for that network.
		Key: d.id.Key, Network: d.id.Network().String(), Listen: d.cfg.Listen, Public: d.cfg.PublicAddresses(), TCP: d.sim.tcp,
		Bootstrap: slices.Concat(d.cfg.Bootstrap, d.id.Bootstrap, membership.KnownAddrs(d.state.View(), d.id.NodeKey())),
		Dir:       d.dataPath("p2p"), Blocks: d.store.Blocks(), Source: d.store.Source(), MayGet: d.mayGetBlock, MayDescribe: d.mayDescribe,
		MDNS: !d.cfg.NoMDNS, Portmap: !d.cfg.NoPortmap, Admission: d.admission, Refused: d.membership.HandleRefusalProof, Logger: d.log.With("part", "p2p"),
		Background: []string{reconcile.ProtoProbe}, Numerous: []string{copies.Proto},
		Tunnels: []string{api.ProtoPublic, api.ProtoProxy, api.ProtoExec}, TunnelsPerPeer: d.visitors,
		Bulk: []string{copies.Proto, api.ProtoVolumes},
	}
	d.mesh, err = nodemesh.New(nodemesh.Config{Settings: d.cfg, Identity: d.id, ListenUDP: d.sim.listenUDP, Warn: d.warnAtStart, Logger: d.log})
	if err != nil {
		return err
	}
	if d.node, err = d.mesh.OpenPort(c); err != nil {
		return err
	}
	return d.mesh.OpenDevice()
}

// warnAtStart prints a warning and saves it for doctor; see splitWarning for its form.
func (d *formd) warnAtStart(text string) {
	d.warnings = append(d.warnings, text)
	fmt.Fprintln(d.stderr, "formd: "+text)
}

func (d *formd) openVMs() error {
	if err := keeper.NoCore(); err != nil { // keys and secrets are in memory
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c := vmhost.Config{
		Dir: d.dataPath(config.VMFolder), Accel: d.cfg.Accel, Driver: d.cfg.VMDriver, Fake: d.sim.vms, ShimCommand: []string{self, "vm"},
		PublicAddresses: d.cfg.PublicAddresses(), Templates: d.cfg.VMTemplates, CheckpointEvery: time.Duration(d.cfg.CheckpointEvery),
		OnEvent: d.recorder.RecordVMEvent, Logger: d.log.With("part", "fogvm"), MostVolumeBytes: d.mostVolumeBytes,
		OfferedMemory: func() uint64 { return d.record.Total.Memory },
	}
	if c.Egress, err = config.ParseNetworks(d.cfg.AllowEgress); err != nil {
		return usageProblem(err)
	}
	if c.Strangers, err = d.openStrangerRules(); err != nil {
		return err
	}
	if c.Driver == vmhost.DriverQEMU {
		if why := offer.WhyNoVMs(); why != "" && !d.cfg.Witness {
			d.warnAtStart("this node offers no capacity: " + why)
		}
		if c.GuestBinary, err = findGuestBinary(); err != nil {
			return err
		}
	}
	c.IsOperator = d.isOperator
	if c.Bridge = d.bridgeConfig(d.id.Full().Prefix4); c.Bridge != nil {
		c.Bridge.Node = d.id.NodeKey().String()
	}
	if d.vms, err = vmhost.New(c); err != nil {
		return bridgeProblem(err)
	}
	for _, warning := range d.listEmulationWarnings() {
		fmt.Fprintln(d.stderr, "formd: "+warning) // listWarnings has it only while it applies
	}
	d.keys, err = guestkeys.New(guestkeys.Config{
		Settings: d.cfg, Identity: d.id, State: d.state, Store: d.store, VMs: d.vms, VMConfig: c, MayGetBlock: d.mayGetBlock,
		Events: d.recorder, Warn: d.warnAtStart, Now: d.now, Logger: d.log,
		Keepers: func(instance string) []stmt.Key { return d.rec.KeyKeepers(instance) }, OnChange: func() { d.rec.Kick() },
	})
	return err
}

func (d *formd) openReconciler() (err error) {
	d.membership.SetPeers(d.node)
	d.store.SetFetcher(fetcher{d.node})
	d.streams = serving.Streams{
		Node: d.node, View: d.state.View, Caller: d.admission.CallerOf,
		Refusals: serving.NewRefusalLog(d.log.With("part", "api"), d.now), Logger: d.log.With("part", "streams"),
	}
	d.state.SetTransport(d.node, d.streams)
	if d.record, err = d.buildNodeRecord(); err != nil {
		return err
	}
	d.openDiskWatch()
	d.prober = reconcile.NewProber(reconcile.ProberConfig{
		IsSilent: func() bool { return d.diskWatch.Verdict().IsBroken },
		Self:     d.id.NodeKey(), Streams: d.streams, View: d.state.View, Key: d.id.Key, Gossip: d.node, Logger: d.log.With("part", "live"),
	})
	if err := os.MkdirAll(d.dataPath("leases"), 0o700); err != nil {
		return err
	}
	d.leases, err = reconcile.NewLeases(reconcile.LeasesConfig{
		Self: d.id.NodeKey(), Streams: d.streams, View: d.state.View, VMs: d.vms, Pause: d.vms.Pause,
		Dir: d.dataPath("leases"), Run: d.run, YieldedToTwin: d.state.YieldedToTwin(),
		Ready: func() bool { return d.rec.Deciding() }, Logger: d.log.With("part", "leases"),
	})
	if err != nil {
		return err
	}
	if err := d.openCopies(); err != nil {
		return err
	}
	d.disk = offer.NewDisk(offer.DiskConfig{
		Settings: d.cfg, First: d.record.Total.Disk, IsWritable: d.isDiskWritable, Logger: d.log,
		CountReplicas: func() int { return max(len(d.vms.List()), len(d.copies.Statuses())) },
	})
	d.openCatalogue()
	d.secrets = reconcile.NewSecretStore(reconcile.SecretStoreConfig{
		Key: d.id.Key, Streams: d.streams, View: d.state.View, Dir: d.dataPath("secrets"),
		World: func() planworld.World {
			if !d.rec.Deciding() {
				return planworld.World{} // placement is not known yet
			}
			return d.rec.WorldOf(d.state.View())
		},
		Logger: d.log.With("part", "secrets"),
	})
	if d.variables, err = variablekeys.Open(variablekeys.Config{
		Key: d.id.Key, Dir: d.dataPath("variables"), Streams: d.streams, View: d.state.View, Changed: func() { d.rec.Kick() },
		World: func(v *crdt.View) planworld.World { return d.rec.WorldOf(v) }, Logger: d.log.With("part", "variables"),
	}); err != nil {
		return err
	}
	if d.details, err = details.Open(d.id.Key, d.dataPath("undone-releases.json")); err != nil {
		d.log.Warn("cannot read why releases were undone here", "err", err)
	}
	confidential, err := d.keys.OpenRelay(d.streams)
	if err != nil {
		return err
	}
	d.rec, err = reconcile.New(reconcile.Config{
		Self: d.id.NodeKey(), State: d.state, View: d.state.View, Loaded: d.state.View(), YieldedToTwin: d.state.YieldedToTwin(),
		Removed: d.membership.Removed(), Unserve: d.waitForIngressEnd, NeverAdmitted: d.membership.IsBarred, Content: privateStore{d.store, d.packAccess},
		Keeper: publishingKeeper{d.store, d.catalogue}, VMs: d.vms, Liveness: d.prober, Vault: d.secrets,
		Variables: d.variables, HideReason: d.details.Hide, Leases: d.leases, Copies: d.copies,
		SetDeletedFunc: d.vms.SetDeletedFunc, AsideDisks: d.vms.AsideDisks, SetStandbyVMs: d.vms.SetStandbyVMs,
		CheckpointPacks: d.packsForLater, RenameOutdatedDisks: d.vms.RenameOutdatedDisks, CutStopShort: d.vms.CutStopShort,
		Accel: d.vms.Accel, MemoryShortage: d.vms.MemoryShortage, OpenExec: d.vms.OpenExec, Streams: d.streams, Confidential: confidential,
		StartsBeside: d.bridgeConfig(d.id.Full().Prefix4) == nil, // on a bridge, both VMs would have one address
		Dir:          d.dataPath("reconcile"), Node: d.record, Disk: d.disk.Bytes, Writes: d.isDiskWritable,
		Addrs: d.node.Addrs, Mesh: d.mesh.PublishedIdentity, GuestMesh: d.mesh.GuestMesh(), Accepts: d.terms.AcceptsInstancesOf,
		Operators:   func() []byte { return d.terms.NamedOperators(d.record.Operators) },
		AcceptLabel: d.terms.AcceptLabel, Refuses: d.terms.RefusalOf, Labels: d.changingLabels, TakeoverDelay: time.Duration(d.cfg.TakeoverDelay),
		Hysteresis: planHysteresis(d.cfg), Woke: d.node.Recheck, CutOff: d.isCutOff, Synchronised: d.recorder.NoteSynchronised, Decided: d.recorder.RecordDecision,
		Logger: d.log.With("part", "reconcile"),
	})
	return err
}

// planHysteresis converts rebalance-after for package plan, where a negative value means never.
func planHysteresis(c config.Config) time.Duration {
	if c.RebalanceAfter == 0 {
		return -1
	}
	return time.Duration(c.RebalanceAfter)
}
