package compose

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/run"
)

// collectAliases maps the additional names of services to instances. It includes unselected
// services, so that a selection changes no pack.
func (t *translator) collectAliases() map[string]string {
	aliases := map[string]string{}
	for _, service := range sortedKeys(t.all) {
		c, at, instance := t.all[service], key{"services", service}, run.ServiceInstance(t.out.Name, service)
		add := func(name string, at key) {
			name = strings.ToLower(name)
			other, taken := aliases[name]
			if _, ok := t.all[name]; ok {
				other, taken = run.ServiceInstance(t.out.Name, name), true
			}
			switch {
			case name == "" || name == instance || other == instance:
			case taken:
				t.addFinding(Warning, at, "ignored: the name %s already refers to %s", name, other)
			case name == "localhost" || run.Settings{Aliases: []run.Alias{{Name: name, Instance: instance}}}.Check() != nil:
				t.addFinding(Warning, at, "ignored: %q cannot be the name of another VM", name)
			default:
				aliases[name] = instance
			}
		}
		if strings.Contains(service, ".") { // a guest looks only short names up in its project
			aliases[strings.ToLower(service)] = instance
		}
		add(c.ContainerName, at.with("container_name"))
		add(c.Hostname, at.with("hostname"))
		for _, network := range sortedKeys(c.Networks) {
			if n := c.Networks[network]; n != nil {
				for _, name := range n.Aliases {
					add(name, at.with("networks", network, "aliases"))
				}
			}
		}
	}
	return aliases
}

func (t *translator) translateNames(s *Service, aliases map[string]string) {
	if (run.Settings{Project: s.Instance}).Check() != nil {
		t.addFinding(Refusal, s.key(), "the instance name %q must have at most 63 characters and end in a letter or digit; rename the service, or use -p", s.Instance)
	}
	for other := range t.all {
		if other != s.Name && run.ServiceInstance(s.project, other) == s.Instance {
			t.addFinding(Refusal, s.key(), "the service %s would also be the instance %s; rename one", other, s.Instance)
		}
	}
	aliases = maps.Clone(aliases)
	for _, link := range s.config.Links {
		if service, name, ok := strings.Cut(link, ":"); ok && name != service {
			aliases[strings.ToLower(name)] = run.ServiceInstance(s.project, service)
		}
	}
	for _, name := range sortedKeys(aliases) {
		s.Aliases = append(s.Aliases, run.Alias{Name: name, Instance: aliases[name]})
	}
	t.checkSettings(s.key("links"), run.Settings{Aliases: s.Aliases})
	t.checkResolver(s)
}

const knownNames = "only the names of your instances and public names resolve"

// checkResolver refuses dns and dns_search if the service would lack names without them.
func (t *translator) checkResolver(s *Service) {
	isPrivate := func(server string) bool {
		address, err := netip.ParseAddr(server)
		return err != nil || address.IsPrivate() || address.IsLinkLocalUnicast() || carrierNetwork.Contains(address)
	}
	if server, ok := lists.Find(s.config.DNS, isPrivate); ok {
		t.addFinding(Refusal, s.key("dns"), "%.80q cannot be the name server, and %s; remove the key, and list other names under extra_hosts", server, knownNames)
	} else if len(s.config.DNS) > 0 {
		t.addFinding(Warning, s.key("dns"), "ignored: %s", knownNames)
	}
	if suffix, ok := lists.Find(s.config.DNSSearch, func(suffix string) bool { return suffix != "." && suffix != "" }); ok {
		t.addFinding(Refusal, s.key("dns_search"), "short names are not looked up in %.80q; remove the key, and write those names in full", suffix)
	}
}

// carrierNetwork is not private by RFC 1918, but VPNs have their name servers there.
var carrierNetwork = netip.MustParsePrefix("100.64.0.0/10")

// checkFixedAddresses refuses an address that services rely on. The swarm assigns addresses, so nothing would answer there.
func (t *translator) checkFixedAddresses() {
	for _, service := range t.project.ServiceNames() {
		c := t.project.Services[service]
		for _, network := range sortedKeys(c.Networks) {
			n := cmp.Or(c.Networks[network], &types.ServiceNetworkConfig{})
			for name, address := range map[string]string{"ipv4_address": n.Ipv4Address, "ipv6_address": n.Ipv6Address} { // any order: findings get sorted
				if user := t.findUserOf(address); user != "" {
					t.addFinding(Refusal, key{"services", service, "networks", network, name},
						"the settings of %s have %s, but the swarm assigns other addresses; write the name %s there", user, address, service)
				}
			}
		}
	}
}

// findUserOf returns a service whose variables, command or extra_hosts have an IP address, or "".
func (t *translator) findUserOf(address string) string {
	if address == "" {
		return ""
	}
	whole := regexp.MustCompile(`(^|[^\w.])` + regexp.QuoteMeta(address) + `($|[^\w.])`)
	user, _ := lists.Find(t.project.ServiceNames(), func(name string) bool {
		c := t.project.Services[name]
		return slices.ContainsFunc(slices.Concat(c.Environment.ToMapping().Values(), c.Command, c.Entrypoint, c.ExtraHosts.AsList("=")), whole.MatchString)
	})
	return user
}

// parsePort returns 0 if text is not a port.
func parsePort(text string) int {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return int(n)
}

func (t *translator) translatePorts(s *Service) {
	if len(s.config.Ports) > formfile.MaxExpose {
		t.addFinding(Refusal, s.key("ports"), "%d ports; list at most %d, as services reach each other's ports without this key",
			len(s.config.Ports), formfile.MaxExpose)
		return
	}
	for _, p := range s.config.Ports {
		at := s.key("ports").item(identifyItem(p))
		first, _, _ := strings.Cut(p.Published, "-")
		port := Port{Local: parsePort(first), Target: parsePort(identifyItem(p)), loopback: net.ParseIP(p.HostIP).IsLoopback()}
		other, taken := t.ports[port.Local]
		switch {
		case port.Target == 0 || port.Local == 0 && first != "" && first != "0":
			t.addFinding(Refusal, at, "use ports from 1 to 65535")
		case p.Protocol == "udp": // see translatePublic
			s.udpPorts = append(s.udpPorts, port)
		case p.Protocol != "tcp":
			t.addFinding(Warning, s.key("ports").item(identifyItem(p)+"/"+p.Protocol), "%d/%s is not forwarded to this machine; other services reach it",
				p.Target, p.Protocol)
		case slices.Contains(s.Ports, port): // once for IPv4, once for IPv6
		case taken && port.Local != 0:
			t.addFinding(Refusal, at, "%s already uses the local port %d; choose another", other, port.Local)
		default:
			if p.HostIP != "" && p.HostIP != "127.0.0.1" || p.Mode == "host" {
				t.addFinding(Note, at, "port %d is forwarded from 127.0.0.1 only; to reach it from other machines, use --public %s", p.Target, s.Name)
			}
			s.Ports, t.ports[port.Local] = append(s.Ports, port), s.Name
		}
	}
}
