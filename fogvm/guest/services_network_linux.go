package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/store/run"
)

// Each service has a network namespace and an address, so two may listen on the same port. The VM
// routes between them, and translates their connections to the outside. The owner's other guests
// reach a service at its address. All others know only the VM's addresses; see choosePortOwners.

const (
	serviceLink   = "svc" // followed by a number: the VM's end of the link to a service
	serviceRouter = "192.168.126.1"
)

type serviceNetwork struct {
	config     guestwire.Config
	mesh       netip.Prefix
	addresses  map[string]netip.Addr
	namespaces map[string]netns.NsHandle

	mu    sync.Mutex
	rules string // describes the rules in the kernel
}

func newServiceNetwork(cfg guestwire.Config) (*serviceNetwork, error) {
	n := &serviceNetwork{config: cfg, addresses: map[string]netip.Addr{}, namespaces: map[string]netns.NsHandle{}}
	if cfg.Mesh != nil {
		n.mesh = cfg.Mesh.Full().Prefix4
	}
	LoadModules(toolboxRoot, "veth", "nft_chain_nat", "nft_nat", "nft_masq", "nft_ct")
	names := lists.Map(cfg.Services, func(s guestwire.Service) string { return s.Name })
	for i, at := range guestwire.ServiceAddresses(n.mesh, cfg.Instance, cfg.Slot, names) {
		n.addresses[names[i]] = at
	}
	for i, s := range cfg.Services {
		if s.Network != "" {
			continue
		}
		link := serviceLink + strconv.Itoa(i)
		err := n.addNamespace(s.Name, link)
		if err == nil {
			err = n.connectIPv6(s.Name, link)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	// Last, because a new namespace copies this setting.
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return nil, err
	}
	return n, errors.Join(forwardIPv6(), n.syncRules(nil))
}

// addNamespace makes the namespace of a service, with its address and those of the services that join it.
func (n *serviceNetwork) addNamespace(name, link string) error {
	var space netns.NsHandle
	if err := onOwnThread(func() (err error) { space, err = netns.New(); return err }); err != nil {
		return err
	}
	own := []netip.Addr{n.addresses[name]}
	n.namespaces[name] = space
	for _, s := range n.config.Services {
		if s.Network == name {
			n.namespaces[s.Name], own = space, append(own, n.addresses[s.Name])
		}
	}
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU = link, guestwire.MeshMTU
	pair := netlink.NewVeth(attrs)
	pair.PeerName, pair.PeerNamespace = "eth0", netlink.NsFd(space)
	if err := netlink.LinkAdd(pair); err != nil {
		return fmt.Errorf("add a link: %w", err)
	}
	router := netip.MustParseAddr(serviceRouter)
	if _, err := connectLink(link, []netip.Addr{router}, own); err != nil {
		return err
	}
	return n.enter(name, func() error {
		if _, err := connectLink("lo", nil, nil); err != nil {
			return err
		}
		index, err := connectLink("eth0", own, []netip.Addr{router})
		if err != nil {
			return err
		}
		return errors.Join(
			netlink.RouteAdd(&netlink.Route{LinkIndex: index, Gw: router.AsSlice()}),
			os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0),
			os.WriteFile("/proc/sys/net/ipv4/conf/eth0/route_localnet", []byte("1"), 0),
			redirectDockerResolver(space),
		)
	})
}

// connectLink brings a link up with its own addresses, and routes to those at its other end.
func connectLink(name string, own, peers []netip.Addr) (index int, err error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return 0, fmt.Errorf("find %s: %w", name, err)
	}
	host := func(a netip.Addr) *net.IPNet { return netlink.NewIPNet(a.AsSlice()) }
	errs := []error{netlink.LinkSetUp(link)}
	for _, a := range own {
		errs = append(errs, netlink.AddrAdd(link, &netlink.Addr{IPNet: host(a)}))
	}
	for _, a := range peers {
		errs = append(errs, netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: host(a), Scope: netlink.SCOPE_LINK}))
	}
	if err := errors.Join(errs...); err != nil {
		return 0, fmt.Errorf("set up %s: %w", name, err)
	}
	return link.Attrs().Index, nil
}

// enter runs f in the network namespace of a service. Processes that f starts stay there.
func (n *serviceNetwork) enter(service string, f func() error) error {
	return onOwnThread(func() error {
		if err := netns.Set(n.namespaces[service]); err != nil {
			return fmt.Errorf("enter the network of %s: %w", service, err)
		}
		return f()
	})
}

// configOf returns the configuration for a service's agent. The other services are in its /etc/hosts,
// so their names resolve at once, without a mesh, and in a clone to the clone's.
func (n *serviceNetwork) configOf(s *guestwire.Service) guestwire.Config {
	cfg := s.Config
	cfg.Hosts, cfg.SSHHostKeySeed = slices.Clone(cfg.Hosts), n.config.SSHHostKeySeed
	for i, other := range n.config.Services {
		at, instance := n.addresses[other.Name].String(), run.ServiceInstance(n.config.Project, other.Name)
		names := []string{other.Name}
		if other.Name == s.Name {
			cfg.Member = &guestwire.Member{Address: at, SSHPort: guestwire.ServiceSSHPort(i)}
		} else {
			names = append(names, instance)
		}
		for _, a := range n.config.Aliases {
			if a.Instance == instance {
				names = append(names, a.Name)
			}
		}
		for _, name := range names {
			// The host's own name gets a line of its own, which has its full name first.
			if !strings.EqualFold(name, cfg.OwnHostname) && !slices.ContainsFunc(s.Config.Hosts, func(h run.Host) bool { return h.Name == name }) {
				cfg.Hosts = append(cfg.Hosts, run.Host{Name: name, Address: at})
			}
		}
	}
	return cfg
}

// syncRules updates the translation of addresses. pids has the agent of each service that runs.
func (n *serviceNetwork) syncRules(pids map[string]int) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	listening := map[string][]int{}
	for name, pid := range pids {
		listening[name] = findOpenPorts(pid)
	}
	r := serviceRules{within: guestwire.ServiceRange(n.mesh), ports: choosePortOwners(n.config.Services, n.addresses, listening)}
	text, err := os.ReadFile("/etc/resolv.conf") // the mesh names its server there once it runs
	if err != nil {
		return err
	}
	if r.resolver, err = netip.ParseAddr(strings.TrimSpace(strings.TrimPrefix(string(text), "nameserver "))); err != nil {
		return fmt.Errorf("find the name server: %w", err)
	}
	if n.mesh.IsValid() {
		if r.mesh, err = findMeshAddress(netip.PrefixFrom(n.mesh.Addr(), 24)); err != nil {
			return err
		}
	}
	if described := fmt.Sprintf("%v %v %v", r.resolver, r.mesh, r.ports); described != n.rules {
		if err := r.install(); err != nil {
			return err
		}
		n.rules = described
	}
	return nil
}

// findOpenPorts lists the TCP ports that others can reach in the network namespace of a process. A
// process that has ended has none.
func findOpenPorts(pid int) []int {
	all, _ := health.FindTCPListenersIn(fmt.Sprintf("/proc/%d/net", pid))
	return health.PortsOf(slices.DeleteFunc(all, func(l health.Listener) bool { return l.At.Addr().IsLoopback() }))
}

// portOwner sends a port of the VM's addresses to a service.
type portOwner struct {
	udp  bool
	port int
	to   netip.AddrPort
}

func (p portOwner) String() string { return fmt.Sprint(p.udp, p.port, p.to) }

// choosePortOwners gives each port to the first of: the service that makes it public, one that
// exposes it, and one that listens on it. Among equals, the instance's own service wins.
func choosePortOwners(services []guestwire.Service, addresses map[string]netip.Addr, listening map[string][]int) (owners []portOwner) {
	add := func(udp bool, port int, s guestwire.Service, to int) {
		reserved := udp && port == guestwire.MeshPort || !udp && port == guestwire.GatePort
		if !reserved && !slices.ContainsFunc(owners, func(o portOwner) bool { return o.udp == udp && o.port == port }) {
			owners = append(owners, portOwner{udp, port, netip.AddrPortFrom(addresses[cmp.Or(s.Network, s.Name)], uint16(to))})
		}
	}
	for i, s := range services {
		add(false, guestwire.ServiceSSHPort(i), s, guestwire.ServiceSSHPort(i))
	}
	own := max(0, slices.IndexFunc(services, func(s guestwire.Service) bool { return s.Own }))
	ranked := append([]guestwire.Service{services[own]}, services...)
	for _, public := range []bool{true, false} {
		for _, s := range ranked {
			for _, p := range s.Config.Expose {
				if p.Public == public {
					add(p.Proto == "udp", p.Port, s, p.Port)
				}
			}
		}
	}
	add(false, 22, services[own], guestwire.ServiceSSHPort(own))
	add(false, guestwire.SpareSSHPort, services[own], guestwire.ServiceSSHPort(own))
	for _, s := range ranked {
		for _, port := range listening[s.Name] {
			add(false, port, s, port)
		}
	}
	return owners
}

// openGate serves GatePort until ctx ends.
func (n *serviceNetwork) openGate(ctx context.Context) error {
	return listenTCP(ctx, guestwire.GatePort, func(error) {}, func(client *net.TCPConn) { go n.passGate(client) })
}

// passGate serves one client, which sees any error as the end of its connection.
func (n *serviceNetwork) passGate(client *net.TCPConn) {
	defer panics.Contain(panics.Guest, nil)
	defer client.Close()
	late := time.AfterFunc(time.Minute, func() { client.Close() })
	service, port, err := readGateRequest(client)
	late.Stop()
	at, known := n.addresses[service]
	if err != nil || !known || guestwire.IsSSHPort(int(port)) && port != 22 { // nodes restrict those ports
		return
	}
	server, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(netip.AddrPortFrom(at, port)))
	if err != nil {
		return
	}
	defer server.Close()
	if _, err := client.Write([]byte{guestwire.GateOpen}); err == nil {
		spliceTCP(client, server)
	}
}

// readGateRequest reads no byte beyond the request.
func readGateRequest(r io.Reader) (service string, port uint16, err error) {
	const longest = 80
	var line []byte
	for b := make([]byte, 1); len(line) < longest; line = append(line, b[0]) {
		if _, err := io.ReadFull(r, b); err != nil {
			return "", 0, err
		}
		if b[0] == '\n' {
			service, text, _ := strings.Cut(string(line), " ")
			number, err := strconv.ParseUint(text, 10, 16)
			return service, uint16(number), err
		}
	}
	return "", 0, errors.New("the request is too long")
}
