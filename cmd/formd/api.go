package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/docs"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/sitegate"
	"github.com/formthefog/formation/internal/protocol/accesslog"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/siteurls"
	"github.com/formthefog/formation/p2p/fair"
)

func (d *formd) openAPI() error {
	host := &hostInfo{
		cfg: d.cfg, id: d.id, accept: d.accept, node: d.node, rec: d.rec, mesh: d.mesh, prober: d.prober, state: d.state, membership: d.membership,
		owner: d.admission.sessionOwner, record: d.record, started: d.started, web: config.Off, metrics: config.Off,
		sites: func() *publicSites { return d.sites }, now: d.now, voteWriteError: d.leases.VoteWriteError, published: d.published,
		gateway: func() string { return d.gateway }, teeCheck: d.keys.doctorCheck,
	}
	d.clocks = &clockWatch{peers: d.node.PeerInfo, now: d.now, log: d.log, onChange: d.recorder.recordClockSkew, ask: func(ctx context.Context, p peer.ID) (time.Duration, error) {
		w, err := host.askPeer(ctx, p, false)
		return w.skew, err
	}}
	place := newPlacement(d.id.nodeKey(), d.rec, d.prober)
	vms := guestService{safelyRestoredVMs{d.sharedVMs(), d.rec.IsRestoreUnsafe}}
	refused := d.streams.refused
	d.uses = &useRecorder{events: d.recorder, view: d.state.View, budgets: map[useSource]*useBudget{}}
	d.metrics = newMetricsRegistry(newCollector(d.node, d.mesh, d.state, place, vms, d.leases.Stats, d.admission.refusalCounts, refused.counts))
	d.metrics.MustRegister(twinMetric(d.state), nodeCollector{
		self: d.id.nodeKey(), version: versionText(), data: d.cfg.Data, state: d.state, isDiskWritable: d.isDiskWritable, synchronised: d.isSynchronised,
		capacity: host.Capacity, world: place.worldOf, recorder: d.recorder, clockOffset: d.clocks.lastOffset,
	}.withDescs())
	d.metrics.MustRegister(newBackupCollector(d.backups.Statuses), newJobCollector(d.jobs.Stats))
	metrics, operatorMetrics := d.metricsHandlers()
	op := &operator{d.recorder, d.id, d.ticketAddrs, d.state, d.store, d.rec, d.now, d.shutDown, d.published}
	var readAccessLog func(accesslog.Site, accesslog.Query) (accesslog.Page, error)
	if d.openAccessLog(); d.accessLog != nil {
		readAccessLog = d.accessLog.Read
	}
	state := &submitter{Replica: d.state, id: d.id, accept: d.accept, now: d.now, log: d.log}
	h := api.NewHandler(api.Config{
		State: state, OwnerOfKey: state.ownerOfKey, AwaitTurn: d.openTurns(place),
		Statements: d.state, StateUsage: d.state.Usage, MemberStatements: d.state.MemberStatements, Leave: d.leaveNetwork, SecretSalts: d.secrets.Salts,
		Placement: place, Packs: d.limitPacks(&packService{d.store, d.rec, d.accept, d.guard, d.catalogue}), Host: host, Guests: vms, Eraser: vms, Backups: d.backups, Jobs: d.jobs, Keys: d.keys,
		Operator: op, Refusals: refusalService{d}, Root: op, Memberships: d.state, Admissions: op, History: d.history, Placements: d.placements, Usage: d.usage,
		Mesh: d.mesh.currentStatus, PublicURLs: siteurls.Cache(d.id.Full().Zone), FreeCapacity: place.Free, World: place.worldOf,
		AccessLog: readAccessLog, Sites: d.describeSites, FindFlows: d.findFlows, Version: versionText(), OpenAPI: docs.OpenAPI, Metrics: metrics, Pprof: pprofHandler(), Now: d.now,
		Publishers: d.id.trustedPublishers(), Logger: d.log.With("part", "api"), OnUse: d.uses.record, CopiesRemovedWith: d.state.CopiesRemovedWith,
		OnRefusal: func(ctx context.Context, err error) {
			if p, reason := callingPeer(ctx), refusalReason(err); p != "" && reason != "" {
				refused.recordRefusal(p, reason, err)
			}
		},
	})
	d.peers = newPeerListener(refused.recordRefusal)
	d.addServer(httpServer(h, func(ctx context.Context) api.Caller { return d.admission.callerOf(callingPeer(ctx)) }, d.log), d.peers)
	socket, err := d.sim.listenSocket(d.cfg.Socket())
	if err != nil {
		return err
	}
	d.addServer(httpServer(h, func(context.Context) api.Caller { return api.Caller{Local: true} }, d.log), socket)
	public := func(context.Context) api.Caller { return api.Caller{} }
	web, moved, err := listenWeb(d.cfg.Web, config.DefaultWeb)
	if err != nil {
		return listenProblem("--web", cmp.Or(d.cfg.Web, config.DefaultWeb), err)
	}
	if web != nil {
		host.web = web.Addr().String()
		if moved {
			d.warnAtStart(fmt.Sprintf("%s is in use, so the web address is %s; use --web to choose another address", config.DefaultWeb, host.web))
		}
		d.addServer(httpServer(readOnly(h), public, d.log), web)
	}
	if d.cfg.Metrics != config.Off {
		l, _, err := listenWeb(d.cfg.Metrics, "")
		if err != nil {
			return listenProblem("--metrics", d.cfg.Metrics, err)
		}
		host.metrics = l.Addr().String()
		mux := http.NewServeMux()
		mux.Handle("GET /metrics", operatorMetrics)
		d.addServer(httpServer(mux, public, d.log), l)
	}
	host.warnings = append([]string{}, d.warnings...)
	streams := &guestStreams{vms: d.sharedVMs(), openOwner: d.vms.OpenOwner, state: d.state, caller: d.admission.callerOf, record: d.uses.record, refused: refused.recordRefusal, log: d.log.With("part", "streams")}
	d.streams.Handle(api.Proto, d.peers.handleStream)
	d.node.Handle(api.ProtoProxy, streams.handleProxy)
	d.node.Handle(api.ProtoExec, streams.handleExec)
	d.node.Handle(api.ProtoOwner, streams.handleOwner)
	d.node.Handle(api.ProtoVolumes, streams.handleVolumes)
	d.node.Handle(api.ProtoBackups, d.backups.folderHandler(streams))
	d.public = &publicPorts{vms: d.vms, view: d.state.View, refusals: d.accept.refusals, streams: streams, slots: fair.New(maxPublicStreams, maxPublicStreamsPerNode)}
	d.public.gate = sitegate.New(d.passwordRuleOf, d.log.With("part", "passwords"))
	d.node.Handle(api.ProtoPublic, d.public.handleStream)
	d.streams.Handle(protoMesh, d.mesh.streamHandler(func(p peer.ID) bool { return d.admission.mayStay(d.state.View(), p) }, refused.recordRefusal))
	return nil
}
