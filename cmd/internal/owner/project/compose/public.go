package compose

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// ErrNoPublicPort means that neither the file nor the image names a port of a public service.
var ErrNoPublicPort = errors.New("it has no port to make public; list one under ports")

var errOnlyLoopback = errors.New("the file binds all its ports to a loopback address; to make one public all the same, name it: x-formation: {public: PORT}")

// translatePublic chooses the public ports. value is that of x-formation.public.
func (t *translator) translatePublic(s *Service, value any) {
	list, ok := value.([]any)
	if !ok && value != nil && fmt.Sprint(value) != "false" {
		list = []any{value}
	}
	s.inputs.PublicByFile = len(list) > 0
	if len(list) == 0 && slices.Contains(t.options.Public, s.Name) {
		list = []any{true}
	}
	switch isPrivate := slices.Contains(t.options.Private, s.Name); {
	case isPrivate && len(list) > 0:
		t.addFinding(Refusal, s.key(extension, "public"), "--private %s contradicts this key or --public; remove one", s.Name)
	case !isPrivate && value == nil && len(list) == 0:
		s.isUndecided = true
		s.keepPorts(s.stored)
	}
	for _, item := range list {
		if s.Public = true; !s.addPublic(fmt.Sprint(item)) {
			t.addFinding(Refusal, s.key(extension, "public"), "use true, false, a port such as 80 or 53/udp, or a list of ports")
		}
	}
	for _, p := range s.udpPorts {
		if !slices.ContainsFunc(s.PublicUDP, func(o Port) bool { return o.Target == p.Target }) {
			t.addFinding(Warning, s.key("ports").item(strconv.Itoa(p.Target)+"/udp"),
				"%d/udp is not forwarded to this machine; other services reach it, and x-formation: {public: %[1]d/udp} opens it to all", p.Target)
		}
	}
}

// MayStayPublic reports whether the service is private, although neither the file nor a flag asks for that.
func (s *Service) MayStayPublic() bool { return s.isUndecided && !s.Public }

// KeepPublic continues the --public of the service named was in an instance's pack. It applies to later releases.
func (s *Service) KeepPublic(instance string, pack *rootnode.Root, was string) error {
	stored, err := Deployed{Packs: map[string]*rootnode.Root{instance: pack}}.listStored(s.project)
	s.keepPorts(stored[run.ServiceInstance(s.project, was)])
	return err
}

// NamesPort reports whether the file or the image names a port of the service.
func (s *Service) NamesPort(img *image.Image, p rootnode.Port) bool {
	text := fmt.Sprintf("%d/%s", p.Port, p.Proto)
	_, inImage := img.Config.ExposedPorts[text]
	return inImage || slices.ContainsFunc(s.config.Expose, func(o string) bool { return o == text || o+"/tcp" == text }) ||
		slices.ContainsFunc(slices.Concat(s.Ports, s.udpPorts), func(o Port) bool { return o.Target == p.Port })
}

// keepPorts opens the ports that an earlier --public has opened.
func (s *Service) keepPorts(from storedService) {
	if from.inputs.PublicByFile {
		return
	}
	for _, old := range from.run.Expose {
		listed := s.Ports
		s.staysPublic = s.staysPublic || old.Public
		if old.Proto == "udp" {
			listed = s.udpPorts
		}
		if old.Public && slices.ContainsFunc(listed, func(p Port) bool { return p.Target == old.Port }) {
			s.Public = s.addPublic(fmt.Sprintf("%d/%s", old.Port, old.Proto))
		}
	}
	if s.staysPublic && !s.Public { // the port has changed, or is the image's
		s.Public = s.addPublic("true")
	}
}

// addPublic reports whether text is "true" or a port.
func (s *Service) addPublic(text string) bool {
	addUDP := func(p Port) {
		if !slices.ContainsFunc(s.PublicUDP, func(o Port) bool { return o.Target == p.Target }) {
			s.PublicUDP = append(s.PublicUDP, Port{Local: cmp.Or(p.Local, p.Target), Target: p.Target})
		}
	}
	if text == "true" { // the first port, and in any case the first TCP port
		first := slices.IndexFunc(s.config.Ports, func(p types.ServicePortConfig) bool { return !net.ParseIP(p.HostIP).IsLoopback() })
		if udp, ok := lists.Find(s.udpPorts, Port.isOutward); ok && s.config.Ports[first].Protocol == "udp" {
			addUDP(udp)
		}
		if len(s.PublicUDP) == 0 || slices.ContainsFunc(s.Ports, Port.isOutward) {
			s.publicTCP = append(s.publicTCP, Port{})
		}
		return true
	}
	number, proto, _ := strings.Cut(text, "/")
	n := parsePort(number)
	isNamed := func(p Port) bool { return p.Target == n || p.Local == n }
	switch udp := slices.IndexFunc(s.udpPorts, isNamed); {
	case n == 0 || proto != "" && proto != "tcp" && proto != "udp":
		return false
	case udp >= 0 && (proto == "udp" || proto == "" && !slices.ContainsFunc(s.Ports, isNamed)):
		addUDP(s.udpPorts[udp])
	case proto == "udp":
		addUDP(Port{Target: n})
	default:
		s.publicTCP = append(s.publicTCP, s.findTCPPort(n))
	}
	return true
}

// findTCPPort returns the entry under ports that has a number: as the service's own, or else as the published one.
func (s *Service) findTCPPort(number int) Port {
	if p, ok := lists.Find(s.Ports, func(p Port) bool { return p.Target == number }); ok {
		return p
	}
	if p, ok := lists.Find(s.Ports, func(p Port) bool { return p.Local == number }); ok {
		return p
	}
	return Port{Target: number}
}

// isOutward reports whether Docker would open the port to other machines.
func (p Port) isOutward() bool { return !p.loopback }

// asPublic returns the port for a pack. Ingress nodes serve it under its published number.
func (p Port) asPublic(proto string) rootnode.Port {
	port := rootnode.Port{Port: p.Target, Proto: proto, Public: true}
	if p.Local != p.Target {
		port.ServedAs = p.Local
	}
	return port
}

// findFirstPort returns the first TCP port in ports that is not bound to loopback. If ports has none at all, it is the
// first in expose or the image's EXPOSE; TCP before UDP.
func (r *Release) findFirstPort() (_ Port, proto string, err error) {
	if p, ok := lists.Find(r.service.Ports, Port.isOutward); ok {
		return p, "tcp", nil
	} else if slices.ContainsFunc(slices.Concat(r.service.Ports, r.service.udpPorts), func(p Port) bool { return p.loopback }) {
		return Port{}, "", errOnlyLoopback
	}
	var all []rootnode.Port
	for _, text := range r.service.config.Expose {
		if number, proto, _ := strings.Cut(text, "/"); parsePort(number) != 0 {
			all = append(all, rootnode.Port{Port: parsePort(number), Proto: cmp.Or(proto, "tcp")})
		}
	}
	all = append(all, r.Run.Expose...)
	for _, proto := range []string{"tcp", "udp"} {
		if at := slices.IndexFunc(all, func(p rootnode.Port) bool { return p.Proto == proto }); at >= 0 {
			return Port{Target: all[at].Port}, proto, nil
		}
	}
	return Port{}, "", ErrNoPublicPort
}

// exposePorts exposes the published ports instead of the image's. Exposed ports decide when a
// replica is ready, and a worker opens none. Services can reach all of each other's ports anyway.
func (r *Release) exposePorts() error {
	s := r.service
	var ports []rootnode.Port
	for _, p := range s.publicTCP {
		proto := "tcp"
		if p.Target == 0 {
			var err error
			if p, proto, err = r.findFirstPort(); err != nil && s.staysPublic {
				continue
			} else if err != nil {
				return err
			}
		}
		port := p.asPublic(proto)
		if slices.ContainsFunc(ports, func(o rootnode.Port) bool { return o.Port == port.Port && o.ServedAs != port.ServedAs }) {
			return fmt.Errorf("its port %d can be public under one number only; name one in x-formation.public", port.Port)
		}
		ports = append(ports, port)
	}
	for _, p := range s.PublicUDP {
		ports = append(ports, p.asPublic("udp"))
	}
	if s.staysPublic && len(ports) > 0 {
		r.Findings = append(r.Findings, s.Finding(Note, "ports", "the service stays public; to end that, add --private "+s.Name))
	}
	for _, p := range s.Ports {
		if !p.loopback { // a node with a bridge opens exposed ports to its LAN
			ports = append(ports, rootnode.Port{Port: p.Target, Proto: "tcp"})
		}
	}
	compare := func(a, b rootnode.Port) int { return cmp.Or(a.Port-b.Port, cmp.Compare(a.Proto, b.Proto)) }
	slices.SortStableFunc(ports, compare)
	r.Run.Expose = slices.CompactFunc(ports, func(a, b rootnode.Port) bool { return compare(a, b) == 0 })
	r.Run.Expose = placeSSHLast(r.Run.Expose)
	if len(r.Run.Expose) > formfile.MaxExpose {
		return fmt.Errorf("it has %d ports; list at most %d", len(r.Run.Expose), formfile.MaxExpose)
	}
	return nil
}

// placeSSHLast keeps a public port 22 from becoming the site, which is the first public TCP port.
func placeSSHLast(ports []rootnode.Port) []rootnode.Port {
	at := slices.IndexFunc(ports, func(p rootnode.Port) bool { return p.Port == 22 && p.Proto == "tcp" && p.Public })
	if at < 0 {
		return ports
	}
	return slices.Concat(ports[:at], ports[at+1:], ports[at:at+1])
}

// noteImagePorts lets a service without any check wait for the ports of its image or of expose. A service whose
// command runs another program than the image's is probably a worker.
func (r *Release) noteImagePorts(imageCommand []string, inImage []rootnode.Port) {
	s, ports := r.service, []string{}
	for _, text := range s.config.Expose {
		if number, proto, _ := strings.Cut(text, "/"); parsePort(number) != 0 && proto != "udp" {
			ports = append(ports, number)
		}
	}
	command := s.config.Command
	isUnchanged := len(command) == 0 && s.config.Entrypoint == nil
	keepsProgram := len(command) > 0 && (strings.HasPrefix(command[0], "-") || len(imageCommand) > 0 && command[0] == imageCommand[0])
	if isUnchanged || keepsProgram {
		for _, p := range inImage {
			if p.Proto == "tcp" {
				ports = append(ports, strconv.Itoa(p.Port))
			}
		}
	}
	if len(ports) > 0 && r.Run.Health == nil && !s.Job && !slices.ContainsFunc(r.Run.Expose, func(p rootnode.Port) bool { return p.Proto == "tcp" }) {
		value := strings.Join(ports[:min(len(ports), formfile.MaxExpose)], " ")
		r.Run.Labels = append(r.Run.Labels, rootnode.EnvVar{Key: rootnode.ImagePortsLabel + s.Name, Value: value})
	}
}
