package publicsites

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// ProtoProof lets an ingress fetch the answer to an ACME challenge from the ingress that ordered
// the certificate. A stream carries one proofRequest and one proofReply.
const ProtoProof = "ingress-proof/1"

type proofRequest struct {
	Name string `json:"name"`
}

type proofReply struct {
	Proof json.RawMessage `json:"proof,omitempty"` // from ingress.Certificates.Begun
}

// Limits of ProtoProof.
const (
	maxProofPeers = 8
	proofTimeout  = 3 * time.Second
	maxProofs     = 32 // requests that are served at once
)

// challengeExchange requests challenge answers from other ingress nodes, and serves its own.
type challengeExchange struct {
	self        stmt.Key
	node        streamOpener
	nodes       func() []crdt.Node // the member nodes, including this one
	isOperators func(node stmt.Key) bool
	names       *siteResolver
	begun       func(ctx context.Context, name string) []byte
	semaphore   chan struct{}
}

// fetchProofs implements ingress.CertConfig.Ask. It asks only nodes that the name also resolves to,
// or that have the same operator as this node. Any node can declare itself an ingress, and one that
// answers in this node's place could obtain a certificate for the name.
func (p *challengeExchange) fetchProofs(ctx context.Context, name string) [][]byte {
	nodes := p.nodes()
	var own crdt.Node
	if i := slices.IndexFunc(nodes, func(n crdt.Node) bool { return n.Key == p.self }); i >= 0 {
		own = nodes[i]
	}
	at, err := p.names.resolveName(ctx, name)
	if err != nil {
		return nil
	}
	var mu sync.Mutex
	var out [][]byte
	var asking sync.WaitGroup
	asked := 0
	for _, n := range nodes {
		if n.Key == p.self || !siteurls.IsIngress(&n) {
			continue
		}
		ours := !own.Operator.IsZero() && n.Operator == own.Operator || p.isOperators(n.Key)
		if !ours && !slices.ContainsFunc(n.Addrs, func(a string) bool { return isAddrAmong(at, a) }) {
			continue
		}
		if asked++; asked > maxProofPeers {
			break
		}
		asking.Go(func() {
			if proof, err := p.fetchProof(ctx, n.Key, name, at, ours); err == nil && len(proof) > 0 {
				mu.Lock()
				defer mu.Unlock()
				out = append(out, proof)
			}
		})
	}
	asking.Wait()
	return out
}

// errWrongAddress means that a node is not connected from the address that it publishes.
var errWrongAddress = errors.New("the node is connected at an address that the name does not resolve to")

func (p *challengeExchange) fetchProof(ctx context.Context, to stmt.Key, name string, at []netip.Addr, ours bool) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, proofTimeout)
	defer cancel()
	c, err := p.node.Open(ctx, peer.ID(to.PeerID()), ProtoProof)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if !ours && !isConnAmong(at, c) {
		return nil, errWrongAddress
	}
	if err := c.SetDeadline(time.Now().Add(proofTimeout)); err != nil {
		return nil, err
	}
	if err := api.WriteHeader(c, proofRequest{name}); err != nil {
		return nil, err
	}
	var reply proofReply
	if err := api.ReadHeader(c, &reply); err != nil {
		return nil, err
	}
	return reply.Proof, nil
}

// isAddrAmong reports whether a multiaddr is at one of the IP addresses, and is not relayed.
func isAddrAmong(at []netip.Addr, address string) bool {
	m, err := ma.NewMultiaddr(address)
	return err == nil && isMultiaddrAmong(at, m)
}

func isMultiaddrAmong(at []netip.Addr, m ma.Multiaddr) bool {
	a, ok := siteurls.DirectIP(m)
	return ok && slices.Contains(at, a)
}

// isConnAmong checks the actual remote address of a stream. A published address proves nothing.
func isConnAmong(at []netip.Addr, c net.Conn) bool {
	s, ok := c.(interface{ Conn() network.Conn })
	return ok && isMultiaddrAmong(at, s.Conn().RemoteMultiaddr())
}

func memberNodes(v *crdt.View) []crdt.Node {
	return slices.DeleteFunc(slices.Clone(v.Nodes()), func(n crdt.Node) bool { return !v.IsMember(n.Key, stmt.RoleNode) })
}

// handleStream answers nodes of the network. The answers are not secret.
func (p *challengeExchange) handleStream(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	if !wakeup.TryPut(p.semaphore, struct{}{}) {
		return
	}
	defer func() { <-p.semaphore }()
	k, err := reconcile.KeyOf(from)
	if err != nil || !slices.ContainsFunc(p.nodes(), func(n crdt.Node) bool { return n.Key == k }) {
		return
	}
	if c.SetDeadline(time.Now().Add(proofTimeout)) != nil {
		return
	}
	var r proofRequest
	if api.ReadHeader(c, &r) != nil || len(r.Name) > 253 {
		return
	}
	// If the write fails, the peer is gone or will ask again.
	_ = api.WriteHeader(c, proofReply{p.begun(ctx, r.Name)})
}

// streamOpener is the part of *p2p.Node that opens streams.
type streamOpener interface {
	Open(ctx context.Context, p peer.ID, proto string) (net.Conn, error)
}
