package main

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
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/routes"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
)

// protoProof is by which an ingress asks another what a certificate authority will ask
// about a name, because the other has ordered its certificate: one proofRequest, one
// proofReply.
const protoProof = "ingress-proof/1"

type proofRequest struct {
	Name string `json:"name"`
}

type proofReply struct {
	Proof json.RawMessage `json:"proof,omitempty"` // ingress.Certificates.Begun
}

// Bounds of such questions.
const (
	maxProofPeers = 8
	proofTime     = 3 * time.Second
	maxProofs     = 32 // that are answered at once
)

// proofs asks other ingress nodes, and answers them.
type proofs struct {
	self   stmt.Key
	node   streamOpener
	nodes  func() []crdt.Node // members of the network, this one too
	names  *siteNames
	begun  func(ctx context.Context, name string) []byte
	places chan struct{}
}

// ask is for ingress.CertConfig. A node is asked when the name leads to it too, or
// when it belongs to who runs this one: whoever could answer in this node's place
// could have a certificate of the name for itself, and to be an ingress is what each
// node says of itself.
func (p *proofs) ask(ctx context.Context, name string) [][]byte {
	nodes := p.nodes()
	var own crdt.Node
	if i := slices.IndexFunc(nodes, func(n crdt.Node) bool { return n.Key == p.self }); i >= 0 {
		own = nodes[i]
	}
	at, err := p.names.addresses(ctx, name)
	if err != nil {
		return nil
	}
	var mu sync.Mutex
	var out [][]byte
	var asking sync.WaitGroup
	asked := 0
	for _, n := range nodes {
		if n.Key == p.self || !routes.IsIngress(&n) {
			continue
		}
		ours := !own.Operator.IsZero() && n.Operator == own.Operator
		if !ours && !slices.ContainsFunc(n.Addrs, func(a string) bool { return leadsTo(at, a) }) {
			continue
		}
		if asked++; asked > maxProofPeers {
			break
		}
		asking.Go(func() {
			if proof, err := p.askOne(ctx, n.Key, name, at, ours); err == nil && len(proof) > 0 {
				mu.Lock()
				defer mu.Unlock()
				out = append(out, proof)
			}
		})
	}
	asking.Wait()
	return out
}

// errElsewhere: a node says that it is at an address of the name's, and is not.
var errElsewhere = errors.New("it is reached at another address than the name's")

func (p *proofs) askOne(ctx context.Context, to stmt.Key, name string, at []netip.Addr, ours bool) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, proofTime)
	defer cancel()
	c, err := p.node.Open(ctx, peer.ID(to.PeerID()), protoProof)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if !ours && !leadsToConn(at, c) {
		return nil, errElsewhere
	}
	if err := c.SetDeadline(time.Now().Add(proofTime)); err != nil {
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

// leadsTo says whether a multiaddr is at one of some addresses, and not at a relay.
func leadsTo(at []netip.Addr, address string) bool {
	m, err := ma.NewMultiaddr(address)
	return err == nil && isAt(at, m)
}

func isAt(at []netip.Addr, m ma.Multiaddr) bool {
	if _, circuit := m.ValueForProtocol(ma.P_CIRCUIT); circuit == nil {
		return false
	}
	ip, err := manet.ToIP(m)
	if err != nil {
		return false
	}
	a, ok := netip.AddrFromSlice(ip)
	return ok && slices.Contains(at, a.Unmap())
}

// leadsToConn says whether a stream's other end is at one of some addresses: where a
// node says that it is proves nothing.
func leadsToConn(at []netip.Addr, c net.Conn) bool {
	s, ok := c.(interface{ Conn() network.Conn })
	return ok && isAt(at, s.Conn().RemoteMultiaddr())
}

// members are the nodes that the network has admitted.
func members(v *crdt.View) []crdt.Node {
	return slices.DeleteFunc(slices.Clone(v.Nodes()), func(n crdt.Node) bool { return !v.IsMember(n.Key, stmt.RoleNode) })
}

// serve answers nodes of the network. What is told is no secret.
func (p *proofs) serve(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	select {
	case p.places <- struct{}{}:
		defer func() { <-p.places }()
	default:
		return
	}
	k, err := reconcile.KeyOf(from)
	if err != nil || !slices.ContainsFunc(p.nodes(), func(n crdt.Node) bool { return n.Key == k }) {
		return
	}
	if c.SetDeadline(time.Now().Add(proofTime)) != nil {
		return
	}
	var r proofRequest
	if api.ReadHeader(c, &r) != nil || len(r.Name) > 253 {
		return
	}
	// Whoever asked is gone, or asks again.
	_ = api.WriteHeader(c, proofReply{p.begun(ctx, r.Name)})
}
