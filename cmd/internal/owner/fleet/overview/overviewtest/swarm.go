// Package overviewtest serves a swarm of any size to tests, from one process.
//
// The state is made of real signed statements, and the real API and planner answer about it. No node acts, though:
// a dead node's replicas wait for ever, and requests about packs, guests or the operator's actions fail.
package overviewtest

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// pack is the CID that all apps run. No store has it.
const pack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

var network = stmt.Settings{}.NetworkID("test", stmt.Key{})

// Swarm is a node's API over a made-up state. Its methods must not run at the same time.
type Swarm struct {
	Socket string
	Nodes  []stmt.Key // Nodes[n] has the name NodeName(n). The first one answers, and is an ingress
	Apps   []string   // the IDs; Apps[n] has the name AppName(n), and one ready replica

	t         testing.TB
	node      *node
	registers []*crdt.Registers // by node
	authors   []*crdt.Author    // each has crdt.MaxInstances apps, except the last
}

// NodeName returns the name of Swarm.Nodes[n].
func NodeName(n int) string { return fmt.Sprintf("node-%04d", n) }

// AppName returns the name of Swarm.Apps[n].
func AppName(n int) string { return fmt.Sprintf("app-%04d", n) }

func keyOf(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

func ownerKey(n int) ed25519.PrivateKey { return keyOf(fmt.Sprint("owner ", n)) }

// New serves a swarm until the test ends. Each app runs on the node that the ranking prefers.
func New(t testing.TB, nodes, apps int) *Swarm {
	t.Helper()
	s := &Swarm{t: t, node: newNode(stmt.KeyOf(keyOf(NodeName(0))))}
	for n := range nodes {
		s.addNode(n)
	}
	var candidates []place.Candidate
	for _, n := range s.node.View().Nodes() {
		candidates = append(candidates, place.Candidate{Key: n.Key, Total: n.Total, Labels: n.Labels, Region: n.Region, Alive: true})
	}
	claims := map[stmt.Key][]crdt.Claim{}
	for n := range apps {
		spec := s.addApp(n)
		best := place.Rank(spec, 0, candidates, nil)[0]
		claims[best] = append(claims[best], crdt.Claim{
			Instance: spec.ID, Owner: spec.Owner, Generation: 1, SpecGeneration: spec.Generation, Pack: pack, Phase: crdt.ClaimRunning,
			Ready: true, Accel: "kvm", StartedAt: 1_700_000_000, ReadyAt: 1_700_000_002, Address: "10.64.0.2", Address6: "fd00::2",
			MeshKey: "MvHSqLvxEhPM5cZcIrD7WNJmhSjnyC0eRJEHqZ3TVmY=", SSHHostKey: "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl",
		})
	}
	for n, k := range s.Nodes {
		s.must(s.node.publish(func(state *crdt.State) ([]stmt.Verified, error) { return s.registers[n].Claims(state, claims[k]) }))
	}
	s.serve()
	return s
}

func (s *Swarm) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *Swarm) addNode(n int) {
	key := keyOf(NodeName(n))
	record := crdt.Node{
		Key: stmt.KeyOf(key), Name: NodeName(n), Region: []string{"eu", "us", "asia"}[n%3], Version: "test", Accel: "kvm",
		Total: crdt.Resources{CPUs: 16, Memory: 64 << 30, Disk: 1 << 40}, Holds: []string{pack},
		Labels: map[string]string{
			place.ProtocolLabel: strconv.Itoa(nodelabel.Protocol), nodelabel.Features: nodelabel.OwnFeatures,
			nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Copies: nodelabel.CopiesKept, nodelabel.Hosts: nodelabel.HostsNamed,
		},
	}
	for _, transport := range []string{"tcp/7420", "udp/7420/quic-v1"} {
		record.Addrs = append(record.Addrs, fmt.Sprintf("/ip4/127.0.0.1/%s/p2p/%s", transport, record.Key))
	}
	if n == 0 {
		maps.Copy(record.Labels, config.IngressLabels(ingressConfig()))
	}
	s.Nodes, s.registers = append(s.Nodes, record.Key), append(s.registers, crdt.NewRegisters(key, network, 0))
	s.must(s.node.publish(func(state *crdt.State) ([]stmt.Verified, error) { return s.registers[n].Node(state, record) }))
}

func ingressConfig() config.Config {
	return config.Config{Ingress: true, IngressDomain: []string{"apps.example"}, IngressHTTPS: ":443"}
}

func (s *Swarm) addApp(n int) appspec.Spec {
	if n%crdt.MaxInstances == 0 {
		author, err := authors.New(ownerKey(len(s.authors)), network, nil)
		s.must(err)
		s.authors = append(s.authors, author)
	}
	id, raws, err := s.authors[n/crdt.MaxInstances].Create(appspec.Spec{
		Name: AppName(n), Replicas: 1,
		Pack: pack, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 1 << 30, Expose: []string{"8080/tcp public"},
		Phase: appspec.PhaseRunning,
	})
	s.must(err)
	_, err = s.node.Submit(context.Background(), raws...)
	s.must(err)
	s.Apps = append(s.Apps, id)
	spec, _ := s.node.View().Instance(id)
	return spec
}

func (s *Swarm) serve() {
	dir, err := os.MkdirTemp("", "overview-") // a socket's path must be short
	s.must(err)
	s.Socket = filepath.Join(dir, "api.sock")
	listener, err := net.Listen("unix", s.Socket)
	s.must(err)
	server := &http.Server{
		Handler: s.node.handler(), ReadHeaderTimeout: time.Minute,
		BaseContext: func(net.Listener) context.Context {
			return api.WithCaller(context.Background(), api.Caller{Local: true})
		},
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener) }()
	s.t.Cleanup(func() {
		s.must(server.Close())
		if err := <-ended; !errors.Is(err, http.ErrServerClosed) {
			s.t.Error(err)
		}
		s.must(os.RemoveAll(dir))
	})
}

// Config returns the settings of a client that sees all apps. An owner may have only crdt.MaxInstances apps, so in a
// larger swarm this client is the node's operator, without a key.
func (s *Swarm) Config() client.Config {
	if len(s.authors) > 1 {
		return client.Config{Route: swarm.Route{Socket: s.Socket}, Keyless: true}
	}
	return s.OwnerConfig()
}

// OwnerConfig returns the settings of a client that owns the first crdt.MaxInstances apps.
func (s *Swarm) OwnerConfig() client.Config {
	return client.Config{Route: swarm.Route{Socket: s.Socket}, Key: func() (ed25519.PrivateKey, error) { return ownerKey(0), nil }}
}

// Dial returns a client, which is closed when the test ends.
func (s *Swarm) Dial(cfg client.Config) *client.Client {
	s.t.Helper()
	c, err := client.Dial(s.t.Context(), cfg)
	s.must(err)
	s.t.Cleanup(func() { s.must(c.Close()) })
	return c
}

// NodeOf returns the position in Nodes of the node that runs Apps[app].
func (s *Swarm) NodeOf(app int) int {
	return slices.Index(s.Nodes, s.node.View().Claims(s.Apps[app])[0].Node)
}

// ChangeApp signs a change to the spec of Apps[app].
func (s *Swarm) ChangeApp(app int, change func(*appspec.Spec)) {
	s.t.Helper()
	raws, err := s.authors[app/crdt.MaxInstances].Set(s.Apps[app], change)
	s.must(err)
	_, err = s.node.Submit(context.Background(), raws...)
	s.must(err)
}

// ChangeReplica makes the node of Apps[app] publish a changed claim.
func (s *Swarm) ChangeReplica(app int, change func(*crdt.Claim)) {
	s.t.Helper()
	n := s.NodeOf(app)
	claims := s.node.View().ClaimsBy(s.Nodes[n])
	change(&claims[slices.IndexFunc(claims, func(c crdt.Claim) bool { return c.Instance == s.Apps[app] })])
	s.must(s.node.publish(func(state *crdt.State) ([]stmt.Verified, error) { return s.registers[n].Claims(state, claims) }))
}

// TakeOver makes Nodes[n] claim the replica of Apps[app], with an empty disk. The former node keeps its claim.
func (s *Swarm) TakeOver(app, n int, isReady bool) {
	s.t.Helper()
	c := s.node.View().Claims(s.Apps[app])[0]
	c.Node, c.Generation = s.Nodes[n], 2
	if !isReady {
		c.Phase, c.Ready, c.StartedAt, c.ReadyAt = crdt.ClaimClaimed, false, 0, 0
	}
	claims := append(s.node.View().ClaimsBy(s.Nodes[n]), c)
	s.must(s.node.publish(func(state *crdt.State) ([]stmt.Verified, error) { return s.registers[n].Claims(state, claims) }))
}

// CrashApp makes the replica of Apps[app] report a crash loop. The app's status becomes FAILURE.
func (s *Swarm) CrashApp(app int, reason string) {
	s.t.Helper()
	s.ChangeReplica(app, func(c *crdt.Claim) {
		c.Phase, c.Ready, c.ReadyAt, c.Release.CrashLoop = crdt.ClaimUnhealthy, false, 0, true
		c.SetReason(codes.Why{Code: codes.Exited, ExitCode: 1}, reason)
	})
}

// ChangeNode makes Nodes[n] publish a changed record.
func (s *Swarm) ChangeNode(n int, change func(*crdt.Node)) {
	s.t.Helper()
	record, _ := s.node.View().Node(s.Nodes[n])
	record.Labels = maps.Clone(record.Labels)
	change(&record)
	s.must(s.node.publish(func(state *crdt.State) ([]stmt.Verified, error) { return s.registers[n].Node(state, record) }))
}

// KillNode makes the answering node find Nodes[n] dead.
func (s *Swarm) KillNode(n int) { s.node.markDead(s.Nodes[n]) }

// Statuses counts the statuses that the planner has computed so far, as a measure of the node's load.
func (s *Swarm) Statuses() int64 { return s.node.statuses.Load() }

// MakeOlder gives Nodes[n] the labels of the release bac285a6.
func (s *Swarm) MakeOlder(n int) {
	s.t.Helper()
	s.ChangeNode(n, func(record *crdt.Node) {
		record.Version, record.Labels = "bac285a6", map[string]string{nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Features: nodelabel.OwnFeatures}
	})
}
