package api

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// fake implements every dependency of the handler.
type fake struct {
	t *testing.T
	*statesync.Replica
	bus     *bus
	logs    error // ends the log
	here    bool
	fetched FetchRequest
	fetch   error
	word    string
	forgot  []stmt.Key
	named   [2]stmt.Key
	disks   map[string][]Disk // by instance
	past    History
	uses    chan Use // if set, receives the recorded uses
}

func (f *fake) Select(from uint64, match func(*history.PastEvent) bool) ([]history.PastEvent, uint64, <-chan struct{}) {
	if f.past == nil {
		return nil, 0, nil
	}
	return f.past.Select(from, match)
}

func (f *fake) Status(*crdt.View, appspec.Spec) (string, string, codes.Code) {
	return f.word, "why", codes.Other
}
func (f *fake) Explain(*crdt.View, appspec.Spec) Explain {
	return Explain{Slots: []ExplainSlot{{Slot: 0}}}
}
func (f *fake) Claims(v *crdt.View, id string) []crdt.Claim                           { return v.Claims(id) }
func (f *fake) WantedHolders(*crdt.View, string) int                                  { return 2 }
func (f *fake) Self(Caller) Self                                                      { return Self{API: "unix:///x", DataDir: "/x", Warnings: []string{}} }
func (f *fake) Peers() []Peer                                                         { return []Peer{} }
func (f *fake) Doctor(context.Context) []Check                                        { return []Check{} }
func (f *fake) Capacity() Capacity                                                    { return Capacity{} }
func (f *fake) Count() int                                                            { return 0 }
func (f *fake) Checkpoint(context.Context, stmt.Key, string, CheckpointRequest) error { return nil }
func (f *fake) LeftVolumes(stmt.Key) []LeftVolumes                                    { return nil }
func (f *fake) Disks(instance string) []Disk                                          { return f.disks[instance] }
func (f *fake) ShutDown(context.Context, ShutdownRequest) (Shutdown, error)           { return Shutdown{}, nil }
func (f *fake) Drain(context.Context, bool) error                                     { return nil }
func (f *fake) Forget(_ context.Context, k stmt.Key, _ bool) error {
	f.forgot = append(f.forgot, k)
	return nil
}
func (f *fake) AdmitOwner(_ context.Context, k stmt.Key, r AdmitRequest) error {
	return f.Replica.AdmitOwner(context.Background(), k, stmt.Role(r.Role), stmt.Quota(r.Quota))
}
func (f *fake) RemoveMember(ctx context.Context, k stmt.Key) error { return f.EndOwner(ctx, k) }
func (f *fake) RevokeInvite(ctx context.Context, k stmt.Key, _ bool) error {
	return f.StopInvite(ctx, k)
}
func (f *fake) CreatedInvites() ([]stmt.InviteBody, error) { return nil, nil }
func (f *fake) NameOperator(_ context.Context, node, operator stmt.Key) error {
	f.named = [2]stmt.Key{node, operator}
	return nil
}
func (f *fake) List(context.Context) ([]Pack, error) {
	return []Pack{{CID: "bafyhere", Complete: true}}, nil
}
func (f *fake) Invite(context.Context, InviteRequest) (Invite, error) {
	return Invite{Ticket: "form1"}, nil
}
func (f *fake) NameBase(_ context.Context, r BaseRequest) (Base, error) {
	return Base{Name: r.Name}, nil
}

func (f *fake) Live(stmt.Key) string { return "alive" }

func (f *fake) Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error) {
	ids, err := f.Replica.Submit(ctx, raws...)
	if errors.Is(err, stmt.ErrEncoding) || errors.Is(err, stmt.ErrShape) {
		return nil, Problemf(ExitNotAllowed, "%v", err)
	}
	return ids, err
}

func (f *fake) Logs(_ context.Context, _ string, o LogOptions) (iter.Seq2[LogLine, error], error) {
	if !f.here {
		return nil, Problemf(ExitNotFound, "not here")
	}
	return func(yield func(LogLine, error) bool) {
		if yield(LogLine{Slot: o.Slot, Text: fmt.Sprint(o.Pack, o.Tail, o.Left), Time: o.Since}, nil) && f.logs != nil {
			yield(LogLine{}, f.logs)
		}
	}, nil
}

func (f *fake) Fetch(_ context.Context, _ stmt.Key, _ string, r FetchRequest, progress func(FetchProgress)) error {
	f.fetched = r
	progress(FetchProgress{Stage: "image", Bytes: 5, Total: 10})
	return f.fetch
}

var network = stmt.NewNetworkID("test", stmt.Key{})

func key(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

// serve starts a handler that sees every caller as c.
func serve(t *testing.T, c Caller) (*fake, *Client, string) {
	t.Helper()
	f := &fake{t: t, word: StatusPending, bus: &bus{subscribed: make(chan struct{})}}
	var err error
	f.Replica, err = statesync.Open(statesync.ReplicaConfig{Dir: t.TempDir(), Key: key(99), Network: network, Engine: crdt.NewModel(), Gossip: f.bus})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	<-f.bus.subscribed
	doc, err := os.ReadFile("../../../../docs/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	h := NewHandler(Config{
		State: f, Statements: f, Placement: f, Packs: f, Host: f, Guests: f, Operator: f, Refusals: noRefusals{}, Root: f, Memberships: f, Admissions: f, History: f, Version: "v", OpenAPI: doc, Now: time.Now,
		Mesh: func() Mesh { return Mesh{} },
		OnUse: func(u Use) {
			if f.uses != nil {
				f.uses <- u
			}
		},
	})
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(WithCaller(r.Context(), c)))
	}))
	t.Cleanup(srv.Close)
	addr := srv.Listener.Addr().String()
	client := NewClient(func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "tcp", addr)
	})
	t.Cleanup(client.Close)
	return f, client, srv.URL
}

// create puts an instance of owner into the state.
func (f *fake) create(owner ed25519.PrivateKey) (*crdt.Author, string) {
	f.t.Helper()
	a, err := authors.New(owner, network, nil)
	if err != nil {
		f.t.Fatal(err)
	}
	id, raws, err := a.Create(appspec.Spec{
		Name: "web", Replicas: 2,
		Pack: "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi", VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30,
		Phase: appspec.PhaseRunning,
	})
	if err != nil {
		f.t.Fatal(err)
	}
	if _, err := f.Submit(context.Background(), raws...); err != nil {
		f.t.Fatal(err)
	}
	return a, id
}

// claim gossips a claim as its node would, and waits until it has arrived.
func (f *fake) claim(node ed25519.PrivateKey, c crdt.Claim) {
	f.t.Helper()
	r, err := statesync.Open(statesync.ReplicaConfig{Dir: f.t.TempDir(), Key: node, Network: network, Engine: crdt.NewModel(), Gossip: f.bus})
	if err != nil {
		f.t.Fatal(err)
	}
	defer r.Close()
	c.Node, c.Owner = stmt.KeyOf(node), stmt.KeyOf(key(1))
	if err := r.SetClaims(context.Background(), []crdt.Claim{c}); err != nil {
		f.t.Fatal(err)
	}
	if len(f.View().ClaimsBy(c.Node)) != 1 {
		f.t.Fatal("the claim did not arrive")
	}
}

// bus is gossip without a network: every subscriber gets each message at once.
type bus struct {
	mu         sync.Mutex
	validators []func(ctx context.Context, from peer.ID, msg []byte) bool
	subscribed chan struct{}
}

func (b *bus) Publish(ctx context.Context, _ string, msg []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, v := range b.validators {
		v(ctx, peer.ID(stmt.KeyOf(key(98)).PeerID()), msg)
	}
	return nil
}

func (b *bus) Subscribe(_ context.Context, _ string, v func(ctx context.Context, from peer.ID, msg []byte) bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.validators = append(b.validators, v)
	close(b.subscribed)
	return nil
}

type noRefusals struct{ Refusals }

func (noRefusals) List() []Refusal { return []Refusal{} }
