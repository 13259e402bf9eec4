package servers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/p2p"
)

// AddRequest asks to make a server a node, or to upgrade its node.
type AddRequest struct {
	Target rootshell.Target
	// Package and Base are files that replace those of the release. They may be empty.
	Package, Base string
	// Ticket is what the node joins with, for a user who cannot invite nodes. It may be nil.
	Ticket *stmt.Ticket
	// Settings are formd's, each as KEY=VALUE.
	Settings []string
	// Replace allows a server whose node is in another network, and sets that node aside.
	Replace bool

	isUpgrade bool // the installed version is not enough
}

// AddPlan is a request that has been checked. It holds the connection to the server, so the caller must
// close it.
type AddPlan struct {
	// Steps says what Apply would change, in short sentences. It is empty for a node that is up to date.
	Steps []string
	// LacksKVM is true if a new node would emulate its VMs. A front end should ask first.
	LacksKVM bool
	// StopsVMs is true if the node of another network would be replaced. A front end should ask first.
	StopsVMs bool

	laptop   Laptop
	request  AddRequest
	server   *server
	bySSH    []netip.Addr // the server's addresses, as this machine and the connection see them
	settings settings
	// isIndirect is true if ssh goes through another host.
	isIndirect bool
	// isBehindNAT is true if the plan itself has chosen public-address.
	isBehindNAT bool

	pack    download.File // the package; zero if the installed one stays
	version string        // of the package that the server has afterwards
	base    download.File // zero until it is needed
	// fetchesBase is true if a new node is to get the base from the other nodes.
	fetchesBase bool

	membership
}

// Close ends the plan's connections.
func (p *AddPlan) Close() {
	closeClient(p.swarm)
	p.server.Close()
}

func (p *AddPlan) host() string { return p.request.Target.Host }

func (p *AddPlan) addStep(format string, args ...any) {
	p.Steps = append(p.Steps, fmt.Sprintf(format, args...))
}

// PlanAdd checks the server, the package and the network. It warns of what the user should know.
func (l Laptop) PlanAdd(ctx context.Context, r AddRequest) (_ *AddPlan, err error) {
	if _, err := applySettings(serverDefaults(), r.Settings); err != nil {
		return nil, err
	}
	p := &AddPlan{laptop: l, request: r, Steps: []string{}}
	if err := p.openGivenFiles(); err != nil {
		return nil, err
	}
	if p.server, err = l.open(ctx, r.Target); err != nil {
		return nil, err
	}
	for _, plan := range []func(context.Context) error{p.planSystem, p.planPackage, p.planNode, p.planNetwork, p.planSettings, p.planBase, p.planSpace} {
		if err := plan(ctx); err != nil {
			p.Close()
			return nil, err
		}
	}
	return p, nil
}

func warnAll[T string | advice.Text](ctx context.Context, warnings []T) {
	for _, w := range warnings {
		progress.Warn(ctx, KindServer, "%s", w)
	}
}

func (p *AddPlan) planSystem(ctx context.Context) error {
	warnings, err := checkSystem(p.host(), p.server.facts, time.Now())
	if err != nil {
		return err
	}
	warnAll(ctx, warnings)
	p.bySSH = p.request.Target.Addresses(ctx)
	p.isIndirect = len(p.bySSH) == 0
	if own, err := netip.ParseAddr(p.server.Address); err == nil && own.Zone() == "" && !own.IsLoopback() && !slices.Contains(p.bySSH, own) {
		p.bySSH = append(p.bySSH, own)
	}
	return nil
}

// planNode finds the node that the server has already.
func (p *AddPlan) planNode(ctx context.Context) (err error) {
	s := p.server
	if err := s.loadSettings(); err != nil {
		return err
	}
	if p.settings, err = applySettings(s.cfg, p.request.Settings); err != nil {
		return err
	}
	if err := s.findNode(ctx, s.cfg.Data); err != nil {
		return err
	}
	switch {
	case s.has("by-hand"):
		return refuse(p.host(), "runs a formd that systemd has not started").Hint("stop that formd, and repeat the command; its VMs keep running")
	case p.settings.Data == s.cfg.Data:
		return nil
	case s.node != nil && !s.node.isLeaving && !s.node.isUnused:
		return refuse(p.host(), "has a node in %s, which would lose its key and disks with another data folder", s.cfg.Data).
			Hint("omit --set data; or first stop formd there, move the folder, and change the setting in %s", settingsFile)
	}
	return s.findNode(ctx, p.settings.Data)
}

func (p *AddPlan) planSettings(ctx context.Context) error {
	s, f := &p.settings, p.server.facts
	if p.invite != nil && (s.Join != "" || s.Network != "") {
		s.Join, s.Network = "", ""
		s.state("join", "network")
	}
	if p.invite != nil {
		s.JoinFile = ticketFile
		s.state("join-file")
	}
	p.planPublicAddress(ctx)
	if err := p.planIngress(ctx); err != nil {
		return err
	}
	if p.needsQEMU() {
		p.addStep("install QEMU")
	}
	for _, key := range s.keys {
		edited, err := settings{s.Config, []string{key}}.edit(f["settings"])
		if err != nil {
			return err
		}
		if edited != f["settings"] && !strings.HasPrefix(key, "join") && key != "network" {
			p.addStep("set %s", statementOf(edited, key))
		}
	}
	if p.isNew || p.owner.IsZero() || !slices.Contains(p.server.cfg.Operator, p.owner.String()) {
		p.addStep("make your key an operator of the node; the node cannot withdraw that")
	}
	if !p.owner.IsZero() {
		p.nameOperator()
	}
	ports := []string{tcpPort(config.DefaultPort), strconv.Itoa(config.DefaultPort) + "/udp"}
	if p.isNew && f.has("firewall") && len(s.Listen) == 0 &&
		!strings.Contains(f["rules"], strconv.Itoa(config.DefaultPort)) {
		if s.Ingress {
			ports = append(ports, lists.Map(ingressPorts(s.Config), tcpPort)...)
		}
		progress.Warn(ctx, KindServer, "%s",
			advice.WithHints(fmt.Sprintf("the firewall of %s (%s) has no rule for the node's port", p.host(), f.text("firewall")), firewallHints(f, ports...)...))
	}
	return s.check()
}

// nameOperator adds the owner to the node's operators.
func (p *AddPlan) nameOperator() {
	if s := &p.settings; !slices.Contains(s.Operator, p.owner.String()) {
		s.Operator = append(slices.Clone(s.Operator), p.owner.String())
		s.state("operator")
	}
}

func tcpPort(port uint16) string { return strconv.Itoa(int(port)) + "/tcp" }

// ingressPorts returns the ports for sites, except those that are off or chosen at the start.
func ingressPorts(c config.Config) (ports []uint16) {
	for _, address := range []string{c.IngressHTTP, c.IngressHTTPS} {
		_, text, _ := net.SplitHostPort(address)
		if port, _ := strconv.ParseUint(text, 10, 16); port != 0 {
			ports = append(ports, uint16(port))
		}
	}
	return ports
}

// planIngress makes a new node an ingress if it has a public address or is its network's first, unless the
// user or the server's settings have decided. Later runs keep that decision.
func (p *AddPlan) planIngress(ctx context.Context) error {
	s, f := &p.settings, p.server.facts
	taken := slices.DeleteFunc(ingressPorts(s.Config), func(port uint16) bool {
		isOwn := f.has("running") && p.server.cfg.Ingress && slices.Contains(ingressPorts(p.server.cfg), port)
		return isOwn || !f.listensOn(port)
	})
	isStated := slices.Contains(s.keys, "ingress") || statementOf(f["settings"], "ingress") != ""
	if p.isNew && !isStated {
		s.Ingress = !s.Witness && (p.founds || slices.ContainsFunc(slices.Concat(p.bySSH, f.addresses()), isPublic))
		s.state("ingress")
		if s.Ingress && len(taken) > 0 {
			s.Ingress = false
			progress.Warn(ctx, KindServer, "another program listens on port %d of %s, so the node will serve no sites\n"+
				"hint: stop that program, and run: {form node add %s --ingress}",
				taken[0], p.host(), p.request.Target)
		}
	}
	if !s.Ingress {
		return nil
	}
	if len(taken) > 0 {
		return refuse(p.host(), "has another program on port %d, which an ingress needs", taken[0]).
			Hint("stop that program; to find it on the server: sudo ss -ltnp").Hint("or serve no sites there: --ingress=false")
	}
	return nil
}

func (p *AddPlan) planSpace(ctx context.Context) error {
	runsVMs := p.isNew && !p.settings.Witness
	warnings, err := checkSpace(p.host(), p.server.facts, p.settings.Data, p.pack.Path != "", runsVMs)
	if err != nil {
		return err
	}
	warnAll(ctx, warnings)
	if p.LacksKVM = runsVMs && !p.server.has("kvm"); p.LacksKVM {
		progress.Warn(ctx, KindServer, "%s has no KVM, so its VMs are emulated, and apps run about ten times slower\n"+
			"hint: for full speed, use a dedicated server, or a VM with nested virtualisation", p.host())
		if p.server.has("old-qemu") {
			progress.Warn(ctx, KindServer,
				"the QEMU of %s emulates no AVX, so programs that need it crash, such as MongoDB\nhint: use Debian 12, Ubuntu 24.04, or later", p.host())
		}
	}
	return nil
}

// isUnreachable reports whether err means that no node lets the caller in right now.
func isUnreachable(ctx context.Context, err error) bool {
	_, isSilent := errors.AsType[*swarm.UnreachableError](err)
	return ctx.Err() == nil && (isSilent || errors.Is(err, p2p.ErrRefused) || errors.Is(err, swarm.ErrNetwork))
}
