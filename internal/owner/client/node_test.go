package client

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/swarm"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/p2p"
)

// somePack is a CID that no node has.
const somePack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

var (
	testNet           = stmt.Settings{}.NetworkID("test", stmt.Key{})
	ownerKey, nodeKey = testKey(1), testKey(9)
)

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// node is a formd with the real API and state, but no VMs. It answers on a socket, without a
// session, and over libp2p, with the owner's.
type node struct {
	api.Placement
	api.Host
	api.Guests
	t           *testing.T
	state       *crdt.Replica
	dir         string
	addrs       []string
	status      atomic.Value // of every instance, as if probes had changed it
	code        atomic.Value // codes.Code of that status; may be unset
	wanted      atomic.Int32 // holders of every pack
	old         atomic.Bool  // it lists no features
	featureless atomic.Bool  // it describes itself as the first version does
	dead        sync.Map     // of stmt.Key
	peers       atomic.Value // []api.Peer

	disks atomic.Value // []api.Disk, of every instance
	past  atomic.Value // []history.PastEvent
	p2p   *p2p.Node

	mu      sync.Mutex
	paths   []string             // of the requests so far
	streams []context.CancelFunc // of status events
}

func newNode(t *testing.T) *node {
	t.Helper()
	dir, err := os.MkdirTemp("", "client-") // a socket's path must be short
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	n := &node{t: t, dir: dir}
	n.status.Store(api.StatusPending)
	n.peers.Store([]api.Peer{})
	n.disks.Store([]api.Disk{{State: api.DiskInUse, HasData: true}})
	n.past.Store([]history.PastEvent{})
	n.state, err = crdt.Open(crdt.ReplicaConfig{Dir: filepath.Join(dir, "state"), Key: nodeKey, Network: testNet, Engine: crdt.NewModel()})
	must(t, err)
	t.Cleanup(func() { must(t, n.state.Close()) })

	peers, err := p2p.New(p2p.Config{Key: nodeKey, Network: testNet.String(), Listen: []string{"/ip4/127.0.0.1/tcp/0"}, Admission: openGate{}})
	must(t, err)
	streams := streamListener{make(chan net.Conn), t.Context()}
	peers.Handle(api.Proto, func(ctx context.Context, _ peer.ID, c net.Conn) {
		select {
		case streams.conns <- c:
		case <-ctx.Done():
		}
	})
	ended := make(chan error, 1)
	go func() { ended <- peers.Run(t.Context()) }()
	t.Cleanup(func() { must(t, <-ended) })
	<-peers.Ready()
	n.addrs, n.p2p = peers.Addrs(), peers

	socket, err := net.Listen("unix", filepath.Join(dir, "s"))
	must(t, err)
	n.serve(socket, api.Caller{Local: true})
	n.serve(streams, api.Caller{Peer: "client", Owner: stmt.KeyOf(ownerKey)})
	return n
}

func (n *node) serve(l net.Listener, caller api.Caller) {
	handler := api.NewHandler(api.Config{State: n.state, Statements: n.state, Memberships: n.state, Placement: n, Packs: n, Host: n, Guests: n, History: n, Placements: n, World: n.world})
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, drop := context.WithCancel(api.WithCaller(r.Context(), caller))
		defer drop()
		n.mu.Lock()
		n.paths = append(n.paths, r.URL.Path)
		if r.URL.Path == "/v1/events/status" {
			n.streams = append(n.streams, drop)
		}
		n.mu.Unlock()
		if r.URL.Path == "/v1/node" && n.featureless.Load() {
			fmt.Fprint(w, `{"node": {"labels": {}}}`)
			return
		}
		if r.URL.Path == "/v1/node" && n.old.Load() {
			_ = json.NewEncoder(w).Encode(n.Self(caller)) // the client reports a broken answer
			return
		}
		handler.ServeHTTP(w, r.WithContext(ctx))
	})}
	go func() { _ = server.Serve(l) }() // ends with Close
	n.t.Cleanup(func() { _ = server.Close() })
}

// requests counts the requests so far whose path ends in suffix.
func (n *node) requests(suffix string) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range n.paths {
		if strings.HasSuffix(p, suffix) {
			count++
		}
	}
	return count
}

func (n *node) dropStreams() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, drop := range n.streams {
		drop()
	}
}

func (n *node) Status(*crdt.View, crdt.Spec) (word, reason string, code codes.Code) {
	code, _ = n.code.Load().(codes.Code)
	return n.status.Load().(string), "", code
}
func (n *node) Claims(v *crdt.View, id string) []crdt.Claim { return v.Claims(id) }
func (n *node) Peers() []api.Peer                           { return n.peers.Load().([]api.Peer) }
func (n *node) WantedHolders(*crdt.View, string) int        { return int(n.wanted.Load()) }
func (n *node) List(context.Context) ([]api.Pack, error)    { return nil, nil }
func (n *node) Disks(string) []api.Disk                     { return n.disks.Load().([]api.Disk) }

func (n *node) Select(_ uint64, match func(*history.PastEvent) bool) (found []history.PastEvent, next uint64, more <-chan struct{}) {
	for _, e := range n.past.Load().([]history.PastEvent) {
		if match(&e) {
			found = append(found, e)
		}
	}
	return found, 0, nil
}

func (n *node) Live(k stmt.Key) string {
	if _, dead := n.dead.Load(k); dead {
		return "dead"
	}
	return "alive"
}

func (n *node) Fetch(context.Context, stmt.Key, string, api.FetchRequest, func(api.FetchProgress)) error {
	return nil // it has every pack already
}

func (n *node) Self(api.Caller) api.Self {
	return api.Self{Node: api.Node{Key: stmt.KeyOf(nodeKey), Addrs: n.addrs}, Network: api.Network{Name: "test", ID: testNet.String(), Open: true}}
}

// dial returns a client of the owner, on the node's socket.
func (n *node) dial() *Client {
	n.t.Helper()
	c, err := Dial(n.t.Context(), Config{
		Route: swarm.Route{Socket: filepath.Join(n.dir, "s")},
		Key:   func() (ed25519.PrivateKey, error) { return ownerKey, nil },
		Store: &Store{Dir: filepath.Join(n.dir, "store")},
	})
	must(n.t, err)
	n.t.Cleanup(func() { must(n.t, c.Close()) })
	return c
}

func (n *node) addInstance(name string) api.Instance {
	n.t.Helper()
	au, err := crdt.NewAuthor(ownerKey, testNet, n.state.OwnerStatements(stmt.KeyOf(ownerKey)))
	must(n.t, err)
	id, raws, err := au.Create(crdt.Spec{Name: name, Pack: somePack, Replicas: 1})
	must(n.t, err)
	_, err = n.state.Submit(n.t.Context(), raws...)
	must(n.t, err)
	return api.Instance{ID: id, Name: name, Owner: au.Owner()}
}

// runReplica makes the node claim an instance's first replica as ready.
func (n *node) runReplica(id string) {
	n.t.Helper()
	spec, _ := n.state.View().Instance(id)
	must(n.t, n.state.SetClaims(n.t.Context(), []crdt.Claim{{Instance: id, Owner: spec.Owner, Phase: crdt.ClaimRunning, Ready: true, Pack: spec.Pack}}))
}

type openGate struct{}

func (openGate) Hello(peer.ID) ([]byte, error)                        { return stmt.EncodeHello(stmt.Hello{}) }
func (openGate) Admit(context.Context, peer.ID, []byte) (bool, error) { return false, nil }
func (openGate) Gone(peer.ID)                                         {}

// streamListener accepts the connections in conns until ctx ends.
type streamListener struct {
	conns chan net.Conn
	ctx   context.Context
}

func (l streamListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (streamListener) Close() error   { return nil }
func (streamListener) Addr() net.Addr { return &net.UnixAddr{} }

// heard collects the events of a call.
type heard struct {
	mu     sync.Mutex
	events []progress.Event
}

// listen returns a context that ends after a minute, and the events of the calls that use it.
func listen(t *testing.T) (context.Context, *heard) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	h := &heard{}
	return progress.WithObserver(ctx, func(e progress.Event) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.events = append(h.events, e)
	}), h
}

func (h *heard) texts(of progress.Type) (texts []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range h.events {
		if e.Type == of {
			texts = append(texts, e.Text)
		}
	}
	return texts
}
