package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/net/nodemesh"
	"github.com/formthefog/formation/cmd/internal/node/net/publicports"
	"github.com/formthefog/formation/cmd/internal/node/replicas/guests"
	"github.com/formthefog/formation/cmd/internal/node/replicas/packs"
	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/requests/operator"
	"github.com/formthefog/formation/cmd/internal/node/requests/submit"
	"github.com/formthefog/formation/cmd/internal/node/requests/turns"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/docs"
)

func (d *formd) openAPI() error {
	host := &hostInfo{formd: d, webAddress: config.Off, metricsAddress: config.Off}
	place := newPlacement(d.id.NodeKey(), d.rec, d.prober)
	d.openDoctor(host)
	d.openMetrics(host, place)
	d.openStreams()
	apiMetrics, operatorMetrics := d.metrics.Handlers()
	vms := guests.New(d.sharedVMs(), d.rec.IsRestoreUnsafe)
	stored := packs.New(packs.Config{Store: d.store, Terms: d.terms, Access: d.packAccess, Catalogue: d.catalogue, Fetch: d.rec.Fetch, Offer: d.disk.Bytes})
	op := operator.New(operator.Config{
		Identity: d.id, Ticket: d.published, State: d.state, Store: d.store, Refusals: d.terms.Refusals, Reconciler: d.rec, Events: d.recorder,
		VMs: d.vms.List, Addrs: d.membership.TicketAddrs, ShutDown: d.shutDown, Now: d.now, Logger: d.log,
	})
	var readAccessLog func(accesslog.Site, accesslog.Query) (accesslog.Page, error)
	d.openAccessLog()
	if d.accessLog != nil {
		readAccessLog = d.accessLog.Read
	}
	state := submit.New(submit.Config{State: d.state, Identity: d.id, Terms: d.terms, Now: d.now, Logger: d.log})
	d.kernels = &packs.Kernels{Store: d.store, Publishers: d.id.TrustedPublishers(), Session: d.node.Session, Logger: d.log}
	answers := api.Config{
		State: state, OwnerOfKey: state.OwnerOfKey, AwaitTurn: d.openTurns(place),
		Statements: d.state, StateUsage: d.state.Usage, MemberStatements: d.state.MemberStatements, Leave: d.membership.Leave, SecretSalts: d.secrets.Salts,
		Placement: place, Packs: stored, Host: host, Guests: vms, Eraser: vms, Backups: d.backups, Jobs: d.jobs, Keys: d.keys,
		Operator: op, Refusals: op, Root: op, Memberships: d.state, Admissions: op, History: d.history, Placements: d.placements, Usage: d.usage,
		Mesh: d.mesh.Status, PublicURLs: siteurls.Cache(d.id.Full().Zone), FreeCapacity: place.Free, World: place.worldOf,
		NewerKernel: d.kernels.FindNewer, Enforces: d.vms.Enforces, MaySeePack: d.maySeePack, Details: d.details.List, PutVariableKeys: d.variables.Put,
		AccessLog: readAccessLog, Sites: d.describeSites, FindFlows: d.findFlows, Version: versionText(),
		OpenAPI: docs.OpenAPI, Metrics: apiMetrics, Pprof: pprofHandler(), Now: d.now,
		IsUnwritable: func() bool { return d.diskWatch.Verdict().Trouble != "" },
		Publishers:   d.id.TrustedPublishers(), Logger: d.log.With("part", "api"), OnUse: d.uses.Record, CopiesRemovedWith: d.state.CopiesRemovedWith,
		OnRefusal: d.streams.Refusals.RecordRequest,
	}
	d.openWebhooks(answers)
	answers.TryWebhook = d.notifier.Try
	return d.listenAPI(host, api.NewHandler(answers), operatorMetrics)
}

// listenAPI opens the API for peers, on the unix socket and on the web address, and the address of the metrics.
func (d *formd) listenAPI(host *hostInfo, h, operatorMetrics http.Handler) error {
	peers := serving.NewPeerListener(d.streams.Refusals.Record)
	d.streams.Handle(api.Proto, peers.HandleStream)
	d.addServer(serving.NewServer(h, func(ctx context.Context) api.Caller { return d.admission.CallerOf(serving.CallingPeer(ctx)) }, d.log), peers)
	socket, err := d.sim.listenSocket(d.cfg.Socket())
	if err != nil {
		return err
	}
	d.addServer(serving.NewServer(h, func(context.Context) api.Caller { return api.Caller{Local: true} }, d.log), socket)
	public := func(context.Context) api.Caller { return api.Caller{} }
	web, moved, err := serving.ListenWeb(d.cfg.Web, config.DefaultWeb)
	if err != nil {
		return listenProblem("--web", cmp.Or(d.cfg.Web, config.DefaultWeb), err)
	}
	if web != nil {
		host.webAddress = web.Addr().String()
		if moved {
			d.warnAtStart(fmt.Sprintf("%s is in use, so the web address is %s; use --web to choose another address", config.DefaultWeb, host.webAddress))
		}
		d.addServer(serving.NewServer(serving.ReadOnly(h), public, d.log), web)
	}
	if d.cfg.Metrics != config.Off {
		l, _, err := serving.ListenWeb(d.cfg.Metrics, "")
		if err != nil {
			return listenProblem("--metrics", d.cfg.Metrics, err)
		}
		host.metricsAddress = l.Addr().String()
		mux := http.NewServeMux()
		mux.Handle("GET /metrics", operatorMetrics)
		d.addServer(serving.NewServer(mux, public, d.log), l)
	}
	host.startWarnings = append([]string{}, d.warnings...)
	return nil
}

// openStreams serves the streams to guests, to folders of backups and to the mesh.
func (d *formd) openStreams() {
	d.uses = events.NewUseRecorder(d.recorder, d.state.View)
	streams := guests.NewStreams(guests.StreamsConfig{VMs: d.sharedVMs(), State: d.state, Peers: d.streams, OnUse: d.uses.Record, Logger: d.streams.Logger})
	d.node.Handle(api.ProtoProxy, streams.HandleProxy)
	d.node.Handle(api.ProtoExec, streams.HandleExec)
	d.node.Handle(api.ProtoOwner, streams.HandleOwner)
	d.node.Handle(api.ProtoVolumes, streams.HandleVolumes)
	d.node.Handle(api.ProtoBackups, d.backups.FolderHandler(d.streams))
	d.public = publicports.New(publicports.Config{
		Self: d.id.NodeKey(), VMs: d.vms, View: d.state.View, Refusals: d.terms.Refusals, Peers: d.streams,
		Secret: d.secrets.CurrentValue, Visitors: d.visitors, IsCrowded: d.vms.IsCrowded, OnLimit: d.recordLimit, Logger: d.log.With("part", "passwords"),
	})
	d.node.Handle(api.ProtoPublic, d.public.HandleStream)
	d.streams.Handle(nodemesh.Proto, d.mesh.StreamHandler(func(p peer.ID) bool { return d.admission.MayStay(d.state.View(), p) }, d.streams.Refusals.Record))
}

// server is one HTTP server and its listener.
type server struct {
	l     net.Listener
	serve func(ctx context.Context) error
}

func (d *formd) addServer(s *http.Server, l net.Listener) {
	d.servers = append(d.servers, server{l: l, serve: func(ctx context.Context) error { return serving.Serve(ctx, s, l) }})
}

const protoTurn = "turn/1"

// openTurns answers other nodes' requests for a turn, and returns the function for api.Config.AwaitTurn.
func (d *formd) openTurns(place api.Placement) func(ctx context.Context, instance string) {
	queue := &turns.Queue{
		Self: d.id.NodeKey(),
		Find: func(instance string) (stmt.Key, string, bool) {
			v := d.state.View()
			spec, _ := v.Instance(instance)
			for _, c := range v.Claims(instance) {
				if place.Live(c.Node) != "dead" {
					return c.Node, api.Revision(spec, v.Secrets(instance)), true
				}
			}
			return stmt.Key{}, "", false
		},
		Dial: d.streams.Dialer(protoTurn),
	}
	d.streams.HandleNodes(protoTurn, func(_ context.Context, from stmt.Key, c net.Conn) {
		if err := queue.Serve(from, c); err != nil {
			d.log.Debug("cannot answer a request for a turn", "peer", from, "err", err)
		}
	})
	return func(ctx context.Context, instance string) {
		if err := queue.Await(ctx, instance); err != nil {
			d.log.Debug("a change goes on without its turn", "instance", instance, "err", err)
		}
	}
}
