package wg

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Fake is an in-memory [Device] that behaves like a real one: adding an address to a peer removes
// it from its previous holder. The zero Fake is ready to use, and safe for concurrent use.
type Fake struct {
	mu      sync.Mutex
	peers   map[Key]*Status
	holder  map[netip.Addr]Key
	touched []string // short key of the peer of each change
	err     error
}

// Configure implements [Device].
func (f *Fake) Configure(changes []wgtypes.PeerConfig) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	for _, c := range changes {
		f.touched = append(f.touched, shortKey(c.PublicKey))
		f.applyChange(c)
	}
	return nil
}

func (f *Fake) applyChange(c wgtypes.PeerConfig) {
	p := f.peers[c.PublicKey]
	if c.Remove {
		if p != nil {
			f.releaseAddresses(p)
			delete(f.peers, c.PublicKey)
		}
		return
	}
	if p == nil {
		if c.UpdateOnly {
			return
		}
		p = &Status{Key: c.PublicKey}
		if f.peers == nil {
			f.peers, f.holder = map[Key]*Status{}, map[netip.Addr]Key{}
		}
		f.peers[c.PublicKey] = p
	}
	if c.Endpoint != nil {
		p.Endpoint = c.Endpoint.AddrPort()
	}
	if c.PersistentKeepaliveInterval != nil {
		p.Keepalive = *c.PersistentKeepaliveInterval
	}
	if c.ReplaceAllowedIPs {
		f.releaseAddresses(p)
	}
	for _, n := range c.AllowedIPs {
		f.moveAddress(n, p)
	}
}

func (f *Fake) releaseAddresses(p *Status) {
	for _, a := range p.Addresses {
		delete(f.holder, a)
	}
	p.Addresses = nil
}

func (f *Fake) moveAddress(n net.IPNet, to *Status) {
	a, _ := netip.AddrFromSlice(n.IP)
	if p := f.peers[f.holder[a]]; p != nil {
		p.Addresses = slices.DeleteFunc(p.Addresses, func(b netip.Addr) bool { return a == b })
	}
	f.holder[a] = to.Key
	to.Addresses = append(to.Addresses, a)
	slices.SortFunc(to.Addresses, netip.Addr.Compare)
}

// Peers implements [Device].
func (f *Fake) Peers() ([]Status, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return nil, f.err
	}
	out := make([]Status, 0, len(f.peers))
	for _, p := range f.peers {
		s := *p
		s.Addresses = slices.Clone(p.Addresses)
		out = append(out, s)
	}
	return out, nil
}

// Fail makes every later call return err. Fail(nil) ends the failures.
func (f *Fake) Fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err = err
}

// Shake records a handshake of the peer at the given time. A valid from becomes its endpoint.
func (f *Fake) Shake(key Key, at time.Time, from netip.AddrPort) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.peers[key]; p != nil {
		p.Handshake = at
		if from.IsValid() {
			p.Endpoint = from
		}
	}
}

// Touched returns the short key of the peer of each change since the previous call.
func (f *Fake) Touched() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.touched
	f.touched = nil
	return t
}

// String returns one line for each peer, sorted by key.
func (f *Fake) String() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var b strings.Builder
	for _, key := range slices.SortedFunc(maps.Keys(f.peers), compareKeys) {
		p := f.peers[key]
		fmt.Fprintf(&b, "%s %v", shortKey(key), p.Addresses)
		if p.Endpoint.IsValid() {
			fmt.Fprintf(&b, " at %s", p.Endpoint)
		}
		if p.Keepalive > 0 {
			fmt.Fprintf(&b, " every %s", p.Keepalive)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func shortKey(k Key) string { return k.String()[:6] }
