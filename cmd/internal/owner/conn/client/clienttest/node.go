// Package clienttest gives tests a node with the real API and state, and clients that are connected to it.
//
// The node runs no VMs and places nothing: a test publishes the claims itself. Tests that use it can run in parallel.
package clienttest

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

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p"
)

// SomePack is a CID that no node has.
const SomePack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

var (
	Network           = stmt.Settings{}.NetworkID("test", stmt.Key{})
	OwnerKey, NodeKey = Key(1), Key(9)
)

// Key returns a private key that depends only on n.
func Key(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

// Node is a formd with the real API and state, but no VMs. It answers on a socket, without a
// session, and over libp2p, with the owner's.
type Node struct {
	api.Placement
	api.Host
	api.Guests
	T            *testing.T
	State        *statesync.Replica
	Key          stmt.Key
	Dir          string
	Addrs        []string
	StatusWord   atomic.Value // of every instance, as if probes had changed it
	Code         atomic.Value // codes.Code of that status; may be unset
	Wanted       atomic.Int32 // holders of every pack
	IsBelowFloor atomic.Bool  // it lists no features
	LosesRecords atomic.Bool  // it lists no records of releases, as if a full budget had dropped them
	IsPrivate    atomic.Bool  // its network is not open
	Dead         sync.Map     // of stmt.Key
	PeerList     atomic.Value // []api.Peer

	DiskList atomic.Value // []api.Disk, of every instance
	Past     atomic.Value // []history.PastEvent
	P2P      *p2p.Node

	VariableKeys sync.Map // variable.Key by variable.Sealed: all that clients have sent

	mu      sync.Mutex
	paths   []string             // of the requests so far
	streams []context.CancelFunc // of events
}

// NewNode starts a node, which ends with the test.
func NewNode(t *testing.T) *Node {
	t.Helper()
	return newNode(t, NodeKey)
}

// AddPeer starts a second node, and makes the network private. The first node has its record, but the two exchange nothing.
func (n *Node) AddPeer() *Node {
	n.T.Helper()
	other := newNode(n.T, Key(10))
	must(n.T, n.State.SetNode(n.T.Context(), crdt.Node{Addrs: n.Addrs}))
	must(n.T, other.State.SetNode(n.T.Context(), crdt.Node{Addrs: other.Addrs}))
	_, err := n.State.Submit(n.T.Context(), other.State.Held()...)
	must(n.T, err)
	n.IsPrivate.Store(true)
	return other
}

func newNode(t *testing.T, key ed25519.PrivateKey) *Node {
	t.Helper()
	dir, err := os.MkdirTemp("", "client-") // a socket's path must be short
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	n := &Node{T: t, Dir: dir, Key: stmt.KeyOf(key)}
	n.StatusWord.Store(api.StatusPending)
	n.PeerList.Store([]api.Peer{})
	n.DiskList.Store([]api.Disk{{State: api.DiskInUse, HasData: true}})
	n.Past.Store([]history.PastEvent{})
	n.State, err = statesync.Open(statesync.ReplicaConfig{Dir: filepath.Join(dir, "state"), Key: key, Network: Network, Engine: crdt.NewModel()})
	must(t, err)
	t.Cleanup(func() { must(t, n.State.Close()) })

	peers, err := p2p.New(p2p.Config{Key: key, Network: Network.String(), Listen: []string{"/ip4/127.0.0.1/tcp/0"}, Admission: openGate{}})
	must(t, err)
	streams := streamListener{make(chan net.Conn), t.Context()}
	peers.Handle(api.Proto, func(ctx context.Context, _ peer.ID, c net.Conn) {
		wakeup.Put(ctx, streams.conns, c)
	})
	ended := make(chan error, 1)
	go func() { ended <- peers.Run(t.Context()) }()
	t.Cleanup(func() { must(t, <-ended) })
	<-peers.Ready()
	n.Addrs, n.P2P = peers.Addrs(), peers

	socket, err := net.Listen("unix", filepath.Join(dir, "s"))
	must(t, err)
	n.serve(socket, api.Caller{Local: true})
	n.serve(streams, api.Caller{Peer: "client", Owner: stmt.KeyOf(OwnerKey)})
	return n
}

func (n *Node) serve(l net.Listener, caller api.Caller) {
	handler := api.NewHandler(api.Config{
		State: n.State, Statements: n.State, Memberships: n.State, Placement: n, Packs: n, Host: n, Guests: n, History: n, Placements: n, World: n.World,
		PutVariableKeys: n.putVariableKeys,
	})
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, drop := context.WithCancel(api.WithCaller(r.Context(), caller))
		defer drop()
		n.mu.Lock()
		n.paths = append(n.paths, r.URL.Path)
		if strings.HasPrefix(r.URL.Path, "/v1/events") {
			n.streams = append(n.streams, drop)
		}
		n.mu.Unlock()
		if strings.HasSuffix(r.URL.Path, "/records") && n.LosesRecords.Load() {
			fmt.Fprint(w, "{}")
			return
		}
		if r.URL.Path == "/v1/node" && n.IsBelowFloor.Load() {
			_ = json.NewEncoder(w).Encode(n.Self(caller)) // the client reports a broken answer
			return
		}
		handler.ServeHTTP(w, r.WithContext(ctx))
	})}
	go func() { _ = server.Serve(l) }() // ends with Close
	n.T.Cleanup(func() { _ = server.Close() })
}

func (n *Node) putVariableKeys(_ stmt.Key, keys []api.VariableKey) error {
	for _, k := range keys {
		n.VariableKeys.Store(k.Sealed, k.Key)
	}
	return nil
}

// Requests counts the requests so far whose path ends in suffix.
func (n *Node) Requests(suffix string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return lists.Count(n.paths, func(p string) bool { return strings.HasSuffix(p, suffix) })
}

// DropStreams ends all streams of events.
func (n *Node) DropStreams() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, drop := range n.streams {
		drop()
	}
}

// Status and the methods up to Self answer the API from the Node's fields.
func (n *Node) Status(*crdt.View, appspec.Spec) (word, reason string, code codes.Code) {
	code, _ = n.Code.Load().(codes.Code)
	return n.StatusWord.Load().(string), "", code
}
func (n *Node) Claims(v *crdt.View, id string) []crdt.Claim { return v.Claims(id) }
func (n *Node) Peers() []api.Peer                           { return n.PeerList.Load().([]api.Peer) }
func (n *Node) WantedHolders(*crdt.View, string) int        { return int(n.Wanted.Load()) }
func (n *Node) List(context.Context) ([]api.Pack, error)    { return nil, nil }
func (n *Node) Disks(string) []api.Disk                     { return n.DiskList.Load().([]api.Disk) }

func (n *Node) Select(_ uint64, match func(*history.PastEvent) bool) (found []history.PastEvent, next uint64, more <-chan struct{}) {
	for _, e := range n.Past.Load().([]history.PastEvent) {
		if match(&e) {
			found = append(found, e)
		}
	}
	return found, 0, nil
}

func (n *Node) Live(k stmt.Key) string {
	if _, dead := n.Dead.Load(k); dead {
		return "dead"
	}
	return "alive"
}

func (n *Node) Fetch(context.Context, stmt.Key, string, api.FetchRequest, func(api.FetchProgress)) error {
	return nil // it has every pack already
}

func (n *Node) Self(api.Caller) api.Self {
	return api.Self{Node: api.Node{Key: n.Key, Addrs: n.Addrs}, Network: api.Network{Name: "test", ID: Network.String(), Open: !n.IsPrivate.Load()}}
}

// Dial returns a client of the owner, on the node's socket. The options change its settings.
func (n *Node) Dial(options ...func(*client.Config)) *client.Client {
	n.T.Helper()
	cfg := client.Config{
		Route: swarm.Route{Socket: filepath.Join(n.Dir, "s")},
		Key:   func() (ed25519.PrivateKey, error) { return OwnerKey, nil },
		Store: &client.Store{Dir: filepath.Join(n.Dir, "store")},
	}
	for _, option := range options {
		option(&cfg)
	}
	c, err := client.Dial(n.T.Context(), cfg)
	must(n.T, err)
	n.T.Cleanup(func() { must(n.T, c.Close()) })
	return c
}

// AddInstance signs an instance of SomePack, with one replica.
func (n *Node) AddInstance(name string) api.Instance {
	n.T.Helper()
	au, err := authors.New(OwnerKey, Network, n.State.OwnerStatements(stmt.KeyOf(OwnerKey)))
	must(n.T, err)
	id, raws, err := au.Create(appspec.Spec{Name: name, Replicas: 1, Pack: SomePack})
	must(n.T, err)
	_, err = n.State.Submit(n.T.Context(), raws...)
	must(n.T, err)
	return api.Instance{ID: id, Name: name, Owner: au.Owner()}
}

// RunReplica makes the node claim an instance's first replica as ready.
func (n *Node) RunReplica(id string) {
	n.T.Helper()
	spec, _ := n.State.View().Instance(id)
	must(n.T, n.State.SetClaims(n.T.Context(), []crdt.Claim{{Instance: id, Owner: spec.Owner, Phase: crdt.ClaimRunning, Ready: true, Pack: spec.Pack}}))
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

// Instance reads an instance through the API.
func (n *Node) Instance(c *client.Client, id string) api.Instance {
	n.T.Helper()
	i, err := c.API().Instance(n.T.Context(), id)
	must(n.T, err)
	return i
}

// DialAs returns a client on the node's socket that acts for the owner with another key.
func (n *Node) DialAs(key ed25519.PrivateKey) *client.Client {
	return n.Dial(func(cfg *client.Config) {
		cfg.ActsFor, cfg.Key = stmt.KeyOf(OwnerKey), func() (ed25519.PrivateKey, error) { return key, nil }
	})
}

// Instances returns the owner's specs.
func (n *Node) Instances() []appspec.Spec { return n.State.View().InstancesOf(stmt.KeyOf(OwnerKey)) }
