package guest

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"

	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// hostAddress makes the host name of an image's guest resolve to its mesh address, because programs
// announce `hostname -i` to their peers. Some programs listen only on that address. The node
// reaches a guest at Address, so hostAddress relays such ports from there.
type hostAddress struct {
	name     string
	extra    []run.Host
	reserved netip.Prefix // the mesh range of the resolver, whose address every guest also has

	mu     sync.Mutex
	at     netip.Addr
	relays portRelays
}

// joinMeshFirst joins the mesh before an image's program starts and looks its host name up.
func (a *agent) joinMeshFirst(cfg guestwire.Config) {
	LoadModules(toolboxRoot, "wireguard")
	a.joinMesh(cfg)
	a.address.Store(&hostAddress{
		name: kernelHostname(cfg.Hostname), extra: cfg.Hosts, reserved: netip.PrefixFrom(cfg.Mesh.Full().Prefix4.Addr(), 24), relays: portRelays{},
	})
	a.syncAddress()
}

// syncAddress updates /etc/hosts and the port relays to the current mesh address and sockets.
func (a *agent) syncAddress() {
	if h := a.address.Load(); h != nil {
		if err := h.syncHostsAndRelays(); err != nil {
			a.log.Warn("cannot update the host name's address", "err", err)
		}
	}
}

func (h *hostAddress) syncHostsAndRelays() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	at, err := findMeshAddress(h.reserved)
	if err != nil || !at.IsValid() {
		return err
	}
	if at != h.at { // nothing listens on a new address yet
		h.at = at
		return writeImageHosts(h.name, at.String(), h.extra)
	}
	all, err := health.FindTCPListeners()
	if err != nil {
		return err
	}
	return h.relays.syncRelays(netip.MustParseAddr(guestwire.Address), at, all)
}

func findMeshAddress(reserved netip.Prefix) (netip.Addr, error) {
	link, err := netlink.LinkByName(guestwire.MeshInterface)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return netip.Addr{}, nil
	} else if err != nil {
		return netip.Addr{}, err
	}
	all, err := netlink.AddrList(link, netlink.FAMILY_V4)
	for _, a := range all {
		if at, ok := netip.AddrFromSlice(a.IP.To4()); ok && !reserved.Contains(at) {
			return at, nil
		}
	}
	return netip.Addr{}, err
}

// portRelays maps each target socket to the listener that relays connections to it.
type portRelays map[netip.AddrPort]*net.TCPListener

// syncRelays keeps one relay on address from for each port that is open only on address to.
func (r portRelays) syncRelays(from, to netip.Addr, all []health.Listener) error {
	isOpen := func(at netip.AddrPort) bool {
		return slices.ContainsFunc(all, func(l health.Listener) bool { return l.At == at })
	}
	var errs []error
	for target, l := range r {
		if target.Addr() != to || !isOpen(target) {
			errs = append(errs, l.Close())
			delete(r, target)
		}
	}
	for _, target := range all {
		at := netip.AddrPortFrom(from, target.At.Port())
		if target.At.Addr() != to || r[target.At] != nil || isOpen(at) {
			continue
		}
		l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
		errs = append(errs, err)
		if err == nil {
			r[target.At] = l
			go relayPort(l, target.At)
		}
	}
	return errors.Join(errs...)
}

// relayPort runs until l is closed. A client sees any error as the end of its connection.
func relayPort(l *net.TCPListener, target netip.AddrPort) {
	for {
		client, err := l.AcceptTCP()
		if err != nil {
			return
		}
		go func() {
			defer client.Close()
			server, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(target))
			if err != nil {
				return
			}
			defer server.Close()
			spliceTCP(client, server)
		}()
	}
}

// spliceTCP copies in both directions until both have ended.
func spliceTCP(client, server *net.TCPConn) {
	pass := func(to, from *net.TCPConn) {
		if _, err := io.Copy(to, from); err != nil || to.CloseWrite() != nil {
			to.Close()
		}
	}
	var sending sync.WaitGroup
	sending.Go(func() { pass(server, client) })
	pass(client, server)
	sending.Wait()
}
