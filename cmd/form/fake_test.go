package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/node/report/abuse"
	"github.com/formthefog/formation/cmd/internal/node/report/eventlog"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// somePack is a CID that no node has.
const somePack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

// daemon is a formd with the real API and state, but no VMs. Its fields set what it reports.
type daemon struct {
	checkpoints []api.CheckpointRequest // received requests
	refusal     func(api.CheckpointRequest) error
	left        []api.LeftVolumes
	usage       fixedUsage
	keys        struct{ api.Keys } // set by the tests that need it
	*statesync.Replica
	word, reason string
	code         codes.Code                                           // overrides that of the reason
	status       func(*crdt.View, appspec.Spec) (word, reason string) // overrides word and reason
	wanted       int
	onWanted     func()   // called first
	root         stmt.Key // the root key that it reports
	ip           string   // listen address; "" means loopback
	addrs        []string // of its libp2p node, if it has one
	mesh         api.Mesh
	public       map[string][]api.PublicURL
	handler      http.Handler
	invite       func(api.InviteRequest) (api.Invite, error)
	forgot       []stmt.Key // nodes
	onForget     func(stmt.Key) error
	named        [][2]stmt.Key                           // nodes and their operators
	onSubmit     func(raws ...[]byte) ([]stmt.ID, error) // replaces the state's Submit
	explained    api.Explain
	disks        []api.Disk
	onDisks      func(instance string) []api.Disk // in addition to disks
	packs        []api.Pack
	onCheckpoint func(instance string, r api.CheckpointRequest) error
	onDrain      func(ctx context.Context, on bool) error
	dead         stmt.Key // a node that does not answer
	refuses      error    // the error for every pack

	claims func(appspec.Spec) []crdt.Claim // replaces the state's claims
	log    string                          // of every replica

	made     []stmt.InviteBody
	joined   []crdt.InviteState // invites with their users
	members  []crdt.Membership  // in addition to the state's
	admitted []admitted
	removed  []stmt.Key // members
	revoked  []revoked
}

// admitted and revoked record requests that need the root key.
type (
	admitted struct {
		owner stmt.Key
		api.AdmitRequest
	}
	revoked struct {
		invite  stmt.Key
		members bool
	}
)

// SetNode adds the label by which a node is above the floor.
func (d *daemon) SetNode(ctx context.Context, n crdt.Node) error {
	n.Labels = client.Edits{Set: map[string]string{nodelabel.Features: nodelabel.OwnFeatures}}.ApplyTo(n.Labels)
	return d.Replica.SetNode(ctx, n)
}

func (d *daemon) Public(_ *crdt.View, id string) []api.PublicURL { return d.public[id] }

func (d *daemon) listenIP() string {
	if d.ip == "" {
		return "127.0.0.1"
	}
	return d.ip
}

func (d *daemon) Live(k stmt.Key) string {
	if !k.IsZero() && k == d.dead {
		return "dead"
	}
	return "alive"
}
func (d *daemon) List(context.Context) ([]api.Pack, error) { return d.packs, nil }
func (d *daemon) Mesh() api.Mesh                           { return d.mesh }
func (d *daemon) Peers() []api.Peer                        { return []api.Peer{} }
func (d *daemon) Doctor(context.Context) []api.Check       { return []api.Check{} }
func (d *daemon) Capacity() api.Capacity                   { return api.Capacity{} }
func (d *daemon) Count() int                               { return 0 }
func (d *daemon) Checkpoint(_ context.Context, _ stmt.Key, instance string, r api.CheckpointRequest) error {
	if d.onCheckpoint != nil {
		return d.onCheckpoint(instance, r)
	}
	d.checkpoints = append(d.checkpoints, r)
	if d.refusal != nil {
		return d.refusal(r)
	}
	return nil
}

func (d *daemon) Disks(instance string) []api.Disk {
	if d.onDisks != nil {
		return slices.Concat(d.disks, d.onDisks(instance))
	}
	return d.disks
}

func (d *daemon) LeftVolumes(stmt.Key) []api.LeftVolumes { return d.left }

func (d *daemon) DeletedVolumes(stmt.Key) ([]api.LeftVolumes, error) { return d.left, nil }

func (d *daemon) EraseVolumes(_ context.Context, _ stmt.Key, id string) error {
	d.left = slices.DeleteFunc(slices.Clone(d.left), func(v api.LeftVolumes) bool { return v.ID == id })
	return nil
}

func (d *daemon) ShutDown(context.Context, api.ShutdownRequest) (api.Shutdown, error) {
	return api.Shutdown{}, errors.ErrUnsupported
}

func (d *daemon) Drain(ctx context.Context, on bool) error {
	if d.onDrain != nil {
		return d.onDrain(ctx, on)
	}
	return nil
}

func (d *daemon) Explain(*crdt.View, appspec.Spec) api.Explain { return d.explained }

func (d *daemon) Forget(_ context.Context, k stmt.Key, _ bool) error {
	if d.onForget != nil {
		return d.onForget(k)
	}
	d.forgot = append(d.forgot, k)
	return nil
}

func (d *daemon) AdmitOwner(_ context.Context, k stmt.Key, r api.AdmitRequest) error {
	d.admitted = append(d.admitted, admitted{k, r})
	return nil
}

func (d *daemon) RemoveMember(_ context.Context, k stmt.Key) error {
	d.removed = append(d.removed, k)
	return nil
}

func (d *daemon) RevokeInvite(_ context.Context, k stmt.Key, members bool) error {
	d.revoked = append(d.revoked, revoked{k, members})
	return nil
}

func (d *daemon) Invites() []crdt.InviteState { return append(d.Replica.Invites(), d.joined...) }
func (d *daemon) Memberships() []crdt.Membership {
	return append(d.Replica.Memberships(), d.members...)
}

func (d *daemon) CreatedInvites() ([]stmt.InviteBody, error) { return d.made, nil }

func (d *daemon) NameOperator(_ context.Context, node, operator stmt.Key) error {
	d.named = append(d.named, [2]stmt.Key{node, operator})
	return nil
}

func (d *daemon) Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error) {
	if d.onSubmit != nil {
		return d.onSubmit(raws...)
	}
	return d.Replica.Submit(ctx, raws...)
}

func (d *daemon) Status(v *crdt.View, s appspec.Spec) (word, reason string, code codes.Code) {
	word, reason = d.word, d.reason
	if d.status != nil {
		word, reason = d.status(v, s)
	}
	return word, reason, cmp.Or(d.code, codes.FromText(reason).Code)
}

func (d *daemon) Claims(v *crdt.View, id string) []crdt.Claim {
	if s, ok := v.Instance(id); ok && d.claims != nil {
		return d.claims(s)
	}
	return v.Claims(id)
}

func (d *daemon) WantedHolders(*crdt.View, string) int {
	if d.onWanted != nil {
		d.onWanted()
	}
	return d.wanted
}

func (d *daemon) Fetch(context.Context, stmt.Key, string, api.FetchRequest, func(api.FetchProgress)) error {
	return d.refuses // nil means that it has the pack already
}

func (d *daemon) Logs(_ context.Context, _ string, o api.LogOptions) (iter.Seq2[api.LogLine, error], error) {
	if d.log == "" {
		return nil, errors.New("not here")
	}
	return func(yield func(api.LogLine, error) bool) {
		for line := range strings.Lines(d.log) {
			if o.Left || !yield(api.LogLine{Slot: o.Slot, Text: strings.TrimSpace(line)}, nil) {
				return
			}
		}
	}, nil
}

func (d *daemon) NameBase(context.Context, api.BaseRequest) (api.Base, error) {
	return api.Base{}, errors.New("not here")
}

func (d *daemon) Invite(_ context.Context, r api.InviteRequest) (api.Invite, error) {
	return d.invite(r)
}

// testSettings differ from the defaults, so that no test passes by relying on those.
var (
	testSettings = stmt.Settings{Prefix4: netip.MustParsePrefix("100.64.0.0/10"), Zone: "fog.example.org"}
	testNet      = testSettings.NetworkID("test", stmt.Key{})
)

func (d *daemon) Self(api.Caller) api.Self {
	return api.Self{
		Node:    api.Node{Key: stmt.KeyOf(testKey(9)), Addrs: append([]string{}, d.addrs...), Labels: map[string]string{}, Holds: []string{}, Operators: []stmt.Key{}},
		Network: api.Network{Name: "test", ID: testNet.String(), Root: d.root, Open: true, Prefix4: testSettings.Prefix4.String(), Zone: testSettings.Zone}, Warnings: []string{},
	}
}

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

// home is a user's machine with a key and a daemon.
type home struct {
	flows  *flowlog.Log // set by the tests that need it
	t      *testing.T
	dir    string
	owner  ed25519.PrivateKey
	daemon *daemon
	past   *eventlog.Log // of the daemon

	commands, streams atomic.Int32 // running commands, and their streams of status events
	// isPackLost makes a search for somePack fail at once. Otherwise form asks the swarm until its time is over.
	isPackLost atomic.Bool
}

func newHome(t *testing.T) *home {
	t.Helper()
	dir, err := os.MkdirTemp("", "form-") // a socket's path must be short
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	h := &home{t: t, dir: dir, owner: testKey(1), daemon: &daemon{word: api.StatusPending}}
	h.daemon.Replica, err = statesync.Open(statesync.ReplicaConfig{Dir: filepath.Join(dir, "state"), Key: testKey(9), Network: testNet, Engine: crdt.NewModel()})
	must(t, err)
	d := h.daemon
	h.past = eventlog.Open(filepath.Join(dir, "history"), history.DefaultLimits, slog.New(slog.DiscardHandler))
	t.Cleanup(h.past.Close)
	d.handler = h.handlerOf(d)
	l, err := net.Listen("unix", h.socket())
	must(t, err)
	srv := &http.Server{Handler: d.handler}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = srv.Serve(l) // ends with Close
	}()
	t.Cleanup(func() {
		_ = srv.Close()
		<-ended
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	key := filepath.Join(dir, "owner.key")
	must(t, keystore.Save(key, h.owner, nil))
	for k, v := range map[string]string{
		"HOME": dir, "XDG_CONFIG_HOME": "", "XDG_DATA_HOME": "", "XDG_CACHE_HOME": "", "FORM_CONFIG": "", "FORM_PEER": "", "FORM_TICKET": "",
		"FORM_KEY_FILE": key, "FORM_API": "unix://" + h.socket(), "FORM_PASSWORD": "", "PASSWORD": "", "FORM_PASSWORD_FILE": "",
	} {
		t.Setenv(k, v)
	}
	return h
}

// handlerOf returns a daemon's API, which treats every caller as the local owner.
func (h *home) handlerOf(d *daemon) http.Handler {
	handler := api.NewHandler(api.Config{History: h.past, Usage: &d.usage, Keys: &d.keys, Eraser: d, State: d, Statements: d, Placement: d, Packs: d, Host: d, Guests: d, Operator: d, Root: d, Memberships: d, Admissions: d, Mesh: d.Mesh, PublicURLs: d.Public,
		World: func(v *crdt.View) world.World { return world.Of(v, stmt.Key{}, nil) }, Now: time.Now, SecretSalts: d.secretSalts,
		PutVariableKeys: func(stmt.Key, []api.VariableKey) error { return nil },
		FindFlows:       func(ctx context.Context, q api.FlowQuery) (api.FlowReport, error) { return abuse.Find(ctx, h.flows, q) }})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/events/status" {
			h.streams.Add(1)
			defer h.streams.Add(-1)
		}
		if h.isPackLost.Load() && r.URL.Path == "/v1/packs/"+somePack+"/holders" {
			http.NotFound(w, r)
			return
		}
		handler.ServeHTTP(w, r.WithContext(api.WithCaller(r.Context(), api.Caller{Local: true, Owner: stmt.KeyOf(h.owner)})))
	})
}

func (h *home) socket() string { return filepath.Join(h.dir, "s") }

func (h *home) form(args ...string) (code int, stdout, stderr string) {
	return h.formWithStdin("", args...)
}

func (h *home) formWithStdin(stdin string, args ...string) (code int, stdout, stderr string) {
	return h.formAsTyped(stdin, withoutDefaultWait(args)...)
}

// withoutDefaultWait adds --no-wait or --no-restart to a command that would wait unasked, because this daemon starts no VM.
func withoutDefaultWait(args []string) []string {
	cmd, _, err := newRootCommand(&app{getenv: os.Getenv}).Find(args)
	if err == nil && cmd.Flag("no-restart") != nil {
		args = append(slices.Clone(args), "--no-restart")
	}
	if err != nil || cmd.Flag("no-wait") == nil || cmd.Flag("wait") == nil || cmd.Flag("wait").DefValue == "false" ||
		slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "--wait") }) {
		return args
	}
	return append(slices.Clone(args), "--no-wait")
}

func (h *home) formAsTyped(stdin string, args ...string) (code int, stdout, stderr string) {
	var out, talk bytes.Buffer
	h.commands.Add(1)
	code = run(args, strings.NewReader(stdin), &out, &talk)
	h.commands.Add(-1)
	// A stream reads the daemon's fields, which the test may change next.
	testwait.Until(h.t, time.Minute, "the daemon to end its streams", func() bool { return h.commands.Load() > 0 || h.streams.Load() == 0 })
	return code, out.String(), talk.String()
}

func (h *home) addInstance(spec appspec.Spec) string {
	h.t.Helper()
	a, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
	must(h.t, err)
	spec.Pack = somePack
	id, raws, err := a.Create(spec)
	must(h.t, err)
	h.submit(raws...)
	return id
}

// submit adds statements to the daemon's state.
func (h *home) submit(raws ...[]byte) {
	h.t.Helper()
	_, err := h.daemon.Submit(context.Background(), raws...)
	must(h.t, err)
}

func (h *home) spec(id string) appspec.Spec {
	h.t.Helper()
	s, ok := h.daemon.View().Instance(id)
	if !ok {
		h.t.Fatalf("no instance %s", id)
	}
	return s
}

// app returns a connected app and the buffer that receives its stderr.
func (h *home) app() (*app, *client.Client, *bytes.Buffer) {
	h.t.Helper()
	var talk bytes.Buffer
	a := &app{p: cli.NewPrinter(io.Discard, &talk), stdin: strings.NewReader(""), stdout: io.Discard, stderr: &talk, getenv: os.Getenv, parsed: true}
	c, err := a.connect(context.Background())
	must(h.t, err)
	h.t.Cleanup(func() { closeKeepingError(c, &err) })
	return a, c, &talk
}

// observed returns a context whose events a prints.
func (a *app) observed(ctx context.Context) context.Context {
	return progress.WithObserver(ctx, a.p.Observe)
}

// must fails the test on an error in its set-up.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// plainSpec is spec with the values that the owner's key opens.
func (h *home) plainSpec(id string) appspec.Spec {
	h.t.Helper()
	_, c, _ := h.app()
	return variables.Reveal(c, h.spec(id))
}
