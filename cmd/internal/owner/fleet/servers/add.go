package servers

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/notify"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/tools"
)

// joinLimit is how long a node may take to reach the others, and they to learn of it.
const joinLimit = time.Minute

// Added is a node that runs, and that the kit operates.
type Added struct {
	Node    stmt.Key `json:"node"`
	Name    string   `json:"name"`
	Network string   `json:"network"` // its ID
	Version string   `json:"version"` // of the package
	Accel   string   `json:"accel"`
	Address string   `json:"address"` // the IP address at which this machine reaches it; may be empty
	Ingress bool     `json:"ingress"`
	New     bool     `json:"new"`     // the server had no node of this network
	Founded bool     `json:"founded"` // it is the first node of a new network
	Steps   []string `json:"steps"`   // see AddPlan
}

// Apply carries the plan out. The kit must have a key by now.
func (p *AddPlan) Apply(ctx context.Context) (done Added, err error) {
	if err := p.loadKey(p.laptop.Kit); err != nil {
		return done, err
	}
	p.nameOperator()
	if p.owner.IsZero() {
		return done, errors.New("the kit has no key")
	}
	if err := p.settings.check(); err != nil {
		return done, err
	}
	var base cid.Cid
	if p.base.Path != "" {
		if base, err = p.importBase(ctx); err != nil {
			return done, err
		}
	}
	if err := p.install(ctx); err != nil {
		return done, err
	}
	self, err := p.start(ctx)
	if err != nil {
		return done, err
	}
	addr, err := p.connect(ctx, self)
	if err != nil {
		return done, err
	}
	node, err := p.confirmOperator(ctx, self.Node.Key)
	if err != nil {
		return done, err
	}
	if err := p.giveBase(ctx, node, base); err != nil {
		return done, err
	}
	if err := p.giveDebian13(ctx, node); err != nil {
		return done, err
	}
	if _, err := p.server.runStep(ctx, rootshell.Step{Name: "finish"}, "clean up"); err != nil {
		return done, err
	}
	done = Added{
		Node: node.Key, Name: p.swarm.NodeName(ctx, node.Key), Network: p.network.Network().String(), Version: p.version, Accel: clip.Printable(node.Accel),
		Ingress: p.settings.Ingress, New: p.isNew, Founded: p.founds, Steps: p.Steps,
	}
	ip, _ := splitAddr(addr)
	if ip.IsValid() {
		done.Address = ip.String()
	}
	p.warnOfNode(ctx, self, node, ip)
	notify.Refresh(ctx, p.swarm)
	sites.ShareCertificates(ctx, p.swarm)
	return done, nil
}

// needsQEMU reports whether a server that was installed as a witness is to run VMs.
func (p *AddPlan) needsQEMU() bool { return p.server.has("stand-in") && !p.settings.Witness }

func (p *AddPlan) install(ctx context.Context) error {
	if p.needsQEMU() {
		if err := p.server.do(ctx, "qemu", vars{"qemu": tools.QEMU(p.server.arch()).Package}, "installing QEMU", "install QEMU"); err != nil {
			return err
		}
	}
	if p.pack.Path == "" {
		return nil
	}
	name, err := p.upload(ctx, p.pack, ".deb", "the package")
	if err != nil {
		return err
	}
	return p.server.do(ctx, "install", vars{"file": name, "sum": p.pack.SHA256, "witness": strconv.FormatBool(p.settings.Witness)},
		"installing formation "+p.version, "install the package")
}

// start writes the settings and the ticket, and makes formd run with them. If that fails, a node that ran
// before runs again as it did.
func (p *AddPlan) start(ctx context.Context) (self api.Self, err error) {
	s := p.server
	now, err := s.ask(ctx, "settings", nil) // the package may have brought the file
	if err != nil {
		return self, err
	}
	if p.isBehindNAT && !now.has(publicAddressKey) {
		p.settings.withdrawPublicAddress()
	}
	change := vars{"text": "", "ticket": "", "aside": ""}
	if text, err := p.settings.edit(now["settings"]); err != nil {
		return self, err
	} else if text != now["settings"] {
		change["text"] = text
	}
	if p.invite != nil {
		t, err := p.invite(ctx)
		if err != nil {
			return self, err
		}
		change["ticket"] = t.String()
	}
	if p.setsAside {
		change["aside"] = p.settings.Data
	}
	isChanged := change["text"]+change["ticket"]+change["aside"] != ""
	if isChanged {
		if _, err := s.runStep(ctx, rootshell.Step{Name: "configure", Vars: change}, "write the settings"); err != nil {
			return self, err
		}
	}
	title := "starting the node"
	if !isChanged && p.pack.Path == "" && s.has("active") {
		title = "checking the node"
	}
	err = s.do(ctx, "start", nil, title, "start the node")
	if failed, ok := errors.AsType[*rootshell.FailedError](err); ok {
		e := usererr.Errorf(api.ExitFailed, "formd does not start on %s%s", p.host(), failed.Output)
		if isChanged && s.has("active") {
			if err := s.do(ctx, "undo", vars{"text": now["settings"], "data": p.settings.Data},
				"restoring the earlier settings", "restore the earlier settings"); err != nil {
				return self, errors.Join(e, err)
			}
			e.Hint("the node runs with its earlier settings again")
		}
		return self, e.Hint("to correct a setting, repeat the command with --set KEY=VALUE").
			Hint("to see the whole log: %s sudo journalctl -u formd -n 30", s.Target.LoginCommand())
	} else if err != nil {
		return self, err
	}
	s.cfg = p.settings.Config
	if self, err = s.status(ctx); err == nil && self.Network.ID != p.network.Network().String() {
		err = usererr.Errorf(api.ExitFailed, "the node on %s has started in another network", p.host()).
			Hint("check that no drop-in gives formd other settings: %s systemctl cat formd", s.Target.LoginCommand())
	}
	return self, err
}

// connect makes sure that the node reaches the others, and that this machine reaches the network. It returns
// the address at which this machine reaches the node, or "".
func (p *AddPlan) connect(ctx context.Context, self api.Self) (addr string, err error) {
	task := progress.Start(ctx, KindServer, "connecting to the node")
	defer task.Done()
	key := self.Node.Key
	if err := p.laptop.Book.replace(key, bookEntry{key, self.Node.Name, p.request.Target}); err != nil {
		return "", err
	}
	if old := p.server.node; old != nil && old.key != key {
		if err := p.laptop.Book.replace(old.key); err != nil {
			return "", err
		}
	}
	addr = firstAnswering(ctx, listCandidates(p.bySSH, slices.DeleteFunc(slices.Clone(self.Node.Addrs), func(a string) bool { return !isAddrOf(a, key) })))
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	ports := portsOf(self.Node.Addrs)
	blocked := fmt.Sprintf("the node on %s runs, but does not answer on %s; %s",
		p.host(), clip.Printable(strings.Join(ports, " or ")), blameFirewall(p.server.facts))
	if p.settings.Ingress {
		ports = append(ports, lists.Map(ingressPorts(p.settings.Config), tcpPort)...)
	}
	hints := firewallHints(p.server.facts, ports...)
	again := advice.Textf("then repeat: {form node add %s}", p.request.Target)
	if addr == "" && p.others == 0 && p.isFounder() {
		return "", &usererr.Error{Code: api.ExitUnreachable, Text: blocked, Hints: append(hints, again)}
	}
	joined, err := poll(ctx, joinLimit, func() (_ bool, err error) {
		if self.Alone != "" && p.others > 0 {
			self, err = p.server.status(ctx)
		}
		return self.Alone == "" || p.others == 0, err
	})
	switch {
	case err != nil:
		return "", err
	case !joined:
		e := usererr.Errorf(api.ExitUnreachable, "the node on %s runs, but has not joined the others: %s", p.host(), clip.Printable(self.Alone))
		e.Hints = append(hints, advice.Textf("check that the other nodes' ports are open to this server too"), again)
		return "", e
	case addr == "":
		progress.Warn(ctx, KindServer, "%s", advice.WithHints(blocked+"; it has reached the other nodes, but commands for its replicas may fail", hints...))
	}
	err = p.enterNetwork(ctx, addr)
	if addr != "" && self.Alone != "" && (err != nil || !p.isLastNode(ctx)) {
		progress.Warn(ctx, KindServer, "the node is alone: %s", clip.Printable(self.Alone))
	}
	return addr, err
}

// isLastNode reports whether all other nodes have been removed. The node still tries the addresses of its ticket.
func (p *AddPlan) isLastNode(ctx context.Context) bool {
	if p.isNew || p.server.node.awaitsAdmission { // it may never have learned of the others
		return false
	}
	nodes, err := p.swarm.API().Nodes(ctx)
	return err == nil && len(nodes) == 1
}

// enterNetwork connects anew, because the node that answered before may have restarted, and updates the kit.
func (p *AddPlan) enterNetwork(ctx context.Context, addr string) (err error) {
	closeClient(p.swarm)
	if p.swarm = nil; !p.isFounder() && !p.adopts {
		p.swarm, err = p.laptop.Kit.Dial(ctx, nil)
		return err
	}
	t := p.network
	if p.isFounder() {
		t.InviteSeed, t.Invite, t.Operators, t.Bootstrap = nil, nil, nil, mergeAddrs([]string{addr}, t.Bootstrap)
	}
	if p.swarm, err = p.laptop.Kit.Dial(ctx, &t); err != nil {
		return err
	}
	if p.isFounder() {
		if t.Bootstrap, err = currentAddrs(ctx, p.swarm, t.Bootstrap); err != nil {
			return err
		}
	}
	return p.laptop.Kit.SaveTicket(&t)
}

// confirmOperator waits until the network knows the node, which names the owner, and lets the owner confirm.
func (p *AddPlan) confirmOperator(ctx context.Context, key stmt.Key) (node api.Node, err error) {
	task := progress.Start(ctx, KindServer, "waiting for the network to learn of the node")
	defer task.Done()
	isOpen := p.network.Root.IsZero()
	known, err := poll(ctx, joinLimit, func() (bool, error) {
		nodes, err := p.swarm.API().Nodes(ctx)
		at := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Key == key && (isOpen || slices.Contains(n.Operators, p.owner)) })
		if at >= 0 {
			node = nodes[at]
		}
		return at >= 0, err
	})
	if err == nil && !known {
		err = usererr.Errorf(api.ExitTimeout, "the node on %s runs, but the network has not learned that you operate it", p.host()).
			Hint("to see why: %s sudo {form doctor}", p.request.Target.LoginCommand()).Hint("then repeat the command")
	}
	if err == nil && !isOpen {
		_, _, err = admin.ConfirmOperator(ctx, p.swarm, key.String(), false)
	}
	return node, err
}

// warnOfNode names what keeps the node from running or serving the owner's apps. ip may be invalid.
func (p *AddPlan) warnOfNode(ctx context.Context, self api.Self, node api.Node, ip netip.Addr) {
	for _, w := range self.Warnings {
		if p.server.has("kvm") || !strings.Contains(w, "TCG") { // the plan has warned of a missing KVM
			progress.Warn(ctx, KindServer, "formd on %s: %s", p.host(), clip.Printable(w))
		}
	}
	if !nodelabel.Welcomes(node.Labels, &appspec.Spec{Owner: p.owner}) {
		progress.Warn(ctx, KindServer, "the node does not accept your apps\nhint: {form node add %s --set accept=operator}", p.request.Target)
	}
	if node.Draining {
		progress.Warn(ctx, KindServer, "the node is draining, so it takes no replicas\nhint: {form node undrain %s}", node.Key)
	}
	if !p.settings.Ingress || !ip.IsValid() {
		return
	}
	if closed := closedPorts(ctx, ip, ingressPorts(p.settings.Config)); len(closed) > 0 {
		text := fmt.Sprintf("sites on %s do not answer on %s; %s", p.host(), strings.Join(closed, " or "), blameFirewall(p.server.facts))
		progress.Warn(ctx, KindServer, "%s", advice.WithHints(text, firewallHints(p.server.facts, closed...)...))
	}
}
