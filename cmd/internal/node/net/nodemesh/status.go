package nodemesh

import (
	"fmt"
	"net/netip"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/carrier"
)

// Status describes the interface, its peers, and the paths to other hosts.
func (m *Mesh) Status() api.Mesh {
	m.mu.Lock()
	peers, overlaps := m.peers, m.overlaps
	out := api.Mesh{
		Key: m.key.PublicKey().String(), Address6: m.address6.String(), Port: int(m.socket.Port()), Guests: len(m.stations),
		Peers: []api.MeshPeer{}, Hosts: []api.MeshHost{}, Reason: m.interfaceProblem(),
	}
	if m.host != nil && !m.interfaceRemoved {
		out.Interface = m.host.name
	}
	if m.address4.IsValid() {
		out.Address = m.address4.String()
	}
	m.mu.Unlock()
	out.Overlaps = lists.OrEmpty(lists.Map(overlaps, netip.Prefix.String))
	paths := map[netip.AddrPort]carrier.Path{}
	for _, p := range m.carrier.Paths() {
		paths[carrier.Address(p.Host)] = p
		out.Hosts = append(out.Hosts, meshHost(p))
	}
	if out.Interface == "" {
		return out
	}
	statusByKey := map[wg.Key]wg.Status{}
	have, err := m.host.Peers()
	if err != nil {
		out.Reason = err.Error()
	}
	for _, s := range have {
		statusByKey[s.Key] = s
	}
	for _, p := range peers {
		s := statusByKey[wg.Key(p.Key)]
		w := api.MeshPeer{
			Name: p.Name, Kind: "device", Owner: p.Owner, Key: wg.Key(p.Key).String(), Address6: p.Address6.String(),
			Path: api.PathNone, Received: s.Received, Sent: s.Sent,
		}
		if p.IsNode() {
			w.Kind, w.Node = "node", p.Node
			w.Owner = stmt.Key{}
		}
		if p.Address4.IsValid() {
			w.Address = p.Address4.String()
		}
		if !s.Handshake.IsZero() {
			w.Handshake = new(s.Handshake.UTC())
		}
		at := s.Endpoint
		if p.Host != "" {
			at = carrier.Address(p.Host) // regardless of where its last packet came from
		}
		if path, ok := paths[at]; ok {
			h := meshHost(path)
			w.Path, w.Endpoint, w.Latency = h.Path, h.Endpoint, h.Latency
		} else if p.Host == "" && s.Endpoint.IsValid() && !carrier.IsHost(s.Endpoint) {
			w.Path, w.Endpoint = api.PathDirect, s.Endpoint.String()
		}
		out.Peers = append(out.Peers, w)
	}
	return out
}

// interfaceProblem describes why the host's interface is missing or faulty. It requires m.mu.
func (m *Mesh) interfaceProblem() string {
	switch {
	case m.host == nil:
		return m.disabledReason
	case m.interfaceRemoved:
		return "the interface " + m.host.name + " was removed"
	case m.linkErr != nil:
		return m.linkErr.Error()
	}
	return ""
}

func meshHost(p carrier.Path) api.MeshHost {
	out := api.MeshHost{Path: pathKind(p), Idle: p.Idle.Seconds()}
	if key, err := stmt.KeyOfPeerID(string(p.Host)); err == nil {
		out.Host = key
	}
	if p.Straight.IsValid() {
		out.Endpoint, out.Latency = p.Straight.String(), p.RTT.Seconds()
	}
	return out
}

func pathKind(p carrier.Path) string {
	switch {
	case p.Straight.IsValid() && p.Punched:
		return api.PathPunched
	case p.Straight.IsValid():
		return api.PathDirect
	case p.Stream && p.Relayed:
		return api.PathRelayed
	case p.Stream:
		return api.PathStream
	}
	return api.PathNone
}

// PathCounts returns the number of hosts for each kind of path.
func (m *Mesh) PathCounts() map[string]int {
	out := map[string]int{api.PathDirect: 0, api.PathPunched: 0, api.PathStream: 0, api.PathRelayed: 0, api.PathNone: 0}
	for _, p := range m.carrier.Paths() {
		out[pathKind(p)]++
	}
	return out
}

// NameChecks tells doctor whether the host resolves the names of the mesh. It is empty without an interface.
func (m *Mesh) NameChecks() []api.Check {
	if m.names == nil {
		return nil
	}
	return []api.Check{m.names.doctorCheck()}
}

// Check tells doctor the state of the host's interface.
func (m *Mesh) Check() api.Check {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := api.Check{Name: "mesh", State: "ok"}
	switch {
	case m.host == nil:
		c.Detail = m.disabledReason
		if m.requested {
			c.Fix = "to put the host itself on the mesh, run formd as root, or give it CAP_NET_ADMIN and /dev/net/tun; guests are on the mesh either way"
		}
	case m.interfaceRemoved:
		c.State, c.Detail, c.Fix = "fail", m.interfaceProblem(), "restart formd"
	case m.linkErr != nil:
		c.State, c.Detail, c.Fix = "fail", m.linkErr.Error(), "check ip address and ip route; formd retries every 30 seconds"
	case len(m.overlaps) > 0:
		c.State, c.Detail = "warn", "this host already routes these mesh addresses elsewhere: "+lists.Join(m.overlaps, " ", netip.Prefix.String)
		c.Fix = "peers in those ranges are still reachable at their IPv6 addresses; other nodes never dial this host at such an address, so it needs another one, or the setting public-address"
	default:
		c.Detail = fmt.Sprintf("%s, %s, has %d peers", m.host.name, m.host.kind, len(m.peers))
		if problems := m.host.mesh.Problems(); len(problems) > 0 {
			c.State, c.Detail = "warn", problems[0].Error()
			c.Fix = "form net status shows the peers"
		}
	}
	return c
}
