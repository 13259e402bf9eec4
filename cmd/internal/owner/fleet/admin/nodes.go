package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// ForgetRequest names a node to remove from the network permanently.
type ForgetRequest struct {
	Node      string // see client.MatchNode
	Force     bool   // even if it is alive
	DropBases bool   // also withdraw the base names that it published
}

// ForgetPlan is a removal that has been checked.
type ForgetPlan struct {
	Node      api.Node
	Name      string   // as shown to users
	Emptied   []string // the replicas that will start without their data
	dropBases bool
	bases     []stmt.BaseBody // that stay published
}

// PlanForget checks a request, and warns about the data and the bases that would be lost.
func PlanForget(ctx context.Context, c *client.Client, r ForgetRequest) (p ForgetPlan, err error) {
	n, err := c.FindNode(ctx, r.Node)
	if err != nil {
		// A node that has been dead for a long time is no longer listed.
		key, perr := stmt.ParseKey(r.Node)
		if perr != nil {
			return p, err
		}
		n = api.Node{Key: key, Live: "dead"}
	}
	p = ForgetPlan{Node: n, Name: c.NodeName(ctx, n.Key), dropBases: r.DropBases}
	if !r.Force && (n.Self || n.Live == "alive") {
		return p, usererr.Errorf(api.ExitFailed, "node %s is alive", p.Name).
			Hint("first move its replicas, by running this on the node: {form node drain}").Hint("to remove it permanently anyway, add --force")
	}
	progress.Note(ctx, client.KindMembers, "all nodes will refuse %s for good; to join again, its machine needs an empty data folder and a new ticket", p.Name)
	if p.bases, err = basesToKeep(ctx, c, n.Key, r.DropBases); err != nil {
		return p, err
	}
	if p.Emptied, err = warnLostData(ctx, c, n.Key); err != nil {
		return p, err
	}
	return p, warnOfLastVoters(ctx, c, n.Key)
}

// warnOfLastVoters tells if the removal of a node leaves too few for automatic takeovers.
func warnOfLastVoters(ctx context.Context, c *client.Client, node stmt.Key) error {
	nodes, err := c.API().BriefNodes(ctx)
	isListed := slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key == node })
	hasCopies := slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Copies > 0 })
	if len(nodes) == 3 && isListed && hasCopies {
		progress.Warn(ctx, client.KindCopies, "with the two nodes that are left, a takeover needs its owner\n"+
			"hint: any small third machine can vote: {form node add USER@HOST --witness}")
	}
	return err
}

// warnLostData tells which data goes with a node, and returns the replicas that would start without it.
func warnLostData(ctx context.Context, c *client.Client, node stmt.Key) (emptied []string, err error) {
	name := c.NodeName(ctx, node)
	left, err := replicasOn(ctx, c, node, true)
	if emptied = namesWithData(left); len(emptied) > 0 {
		progress.Warn(ctx, client.KindDisk, "the data of %s exists only on %s; those replicas will start elsewhere without it\n"+
			"hint: {form restore} gives them the data of a backup; if you run it before this command, they never serve without data", strings.Join(emptied, ", "), name)
	}
	for _, l := range left {
		if l.copied && l.replica.Loss == world.LossEverything {
			progress.Warn(ctx, client.KindDisk, "no node that answers has a usable copy of %s/%d, whose data is on %s\nhint: {form status %[1]s}",
				l.instance, l.replica.Slot, name)
		} else if l.copied && l.replica.Loss != world.LossNothing {
			progress.Warn(ctx, client.KindDisk, "the copies of %s/%d may lack the latest writes on %s\nhint: {form status %[1]s}", l.instance, l.replica.Slot, name)
		}
	}
	return emptied, err
}

// Forget removes a node permanently: with the root key, or else as the node's operator.
func Forget(ctx context.Context, c *client.Client, p ForgetPlan) (api.Forgotten, error) {
	if f, err := AsFounder(ctx, c); err != nil {
		return api.Forgotten{}, err
	} else if f != nil {
		return api.Forgotten{Node: p.Node.Key}, f.change(ctx, p.Node.Key, func(r rootkey.Rules) error { return r.Forget(ctx, p.Node.Key, p.dropBases) })
	}
	done, err := c.API().Forget(ctx, p.Node.Key, api.ForgetRequest{DropBases: p.dropBases})
	if api.ExitCode(err) == api.ExitNotAllowed && len(p.Node.Operators) > 0 {
		return forgetAsOperator(ctx, c, p.Node, p.bases)
	}
	return done, err
}

// forgetAsOperator revokes a node with its operator's key. The names in bases stay published.
func forgetAsOperator(ctx context.Context, c *client.Client, n api.Node, bases []stmt.BaseBody) (api.Forgotten, error) {
	key, err := c.Key()
	if err != nil {
		return api.Forgotten{}, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return api.Forgotten{}, err
	}
	keys, err := stmt.OperatorsOf(n.OperatorsStatement, network, n.Key)
	if err != nil {
		return api.Forgotten{}, fmt.Errorf("operators of %s: %w", n.Key, err)
	}
	if !slices.Contains(keys, stmt.KeyOf(key)) {
		return api.Forgotten{}, usererr.Errorf(api.ExitNotAllowed, "your key is not an operator of %s", c.NodeName(ctx, n.Key)).
			Hint("to see its operators: {form node status %s}", n.Key).
			Hint("or run this command on a node that has the root key; if that node is lost, restore its root.key: docs/how-to/maintain-a-node.md")
	}
	has, err := c.API().MemberStatements(ctx, n.Key)
	if err != nil && client.Code(err) != codes.NoEndpoint { // the connected node may be below the floor, and lack the route
		return api.Forgotten{}, err
	}
	if err := crdt.CheckCopiesFit(has.Copies); err != nil {
		return api.Forgotten{}, usererr.Errorf(api.ExitNotAllowed, "%w; nothing was changed", err).Hint("run this command on a node that has the root key")
	}
	body := stmt.MemberBody{Key: n.Key, Role: stmt.RoleNode, Revoked: true}.WithBases(bases).WithCopies(has.Copies)
	raw, err := stmt.SignMember(key, network, body, n.OperatorsStatement, 0, 0)
	if err != nil {
		return api.Forgotten{}, err
	}
	return api.Forgotten{Node: n.Key}, submitAbout(ctx, c, n.Key, [][]byte{raw})
}

// basesToKeep returns the base names that stay published when a node is forgotten, at most
// stmt.MaxBases, or none with drop. It also tells what happens to each: a base is lost if no other
// node has it.
func basesToKeep(ctx context.Context, c *client.Client, node stmt.Key, drop bool) ([]stmt.BaseBody, error) {
	all, err := c.API().Bases(ctx)
	if err != nil {
		return nil, err
	}
	named := map[string]int{}
	for _, b := range all {
		named[b.Name]++
	}
	var out []stmt.BaseBody
	for _, b := range all {
		if b.Publisher != node || len(out) == stmt.MaxBases {
			continue
		}
		holders, err := c.API().Holders(ctx, b.CID)
		if err != nil {
			return nil, err
		}
		others := lists.Count(holders.Nodes, func(k stmt.Key) bool { return k != node })
		again := advice.Textf("publish it again from another node: {form base build --publish --name %s}", b.Name)
		switch {
		case drop && named[b.Name] == 1:
			progress.Warn(ctx, client.KindMembers, "no other node publishes base %s, so packs can no longer be built on it; %s", b.Name, again)
		case drop:
		case others == 0:
			progress.Warn(ctx, client.KindMembers, "no other node has base %s, which this node publishes; %s", b.Name, again)
		default:
			progress.Note(ctx, client.KindMembers, "base %s keeps its name; copies on other nodes: %d", b.Name, others)
		}
		if !drop {
			out = append(out, stmt.BaseBody{Name: b.Name, CID: b.CID})
		}
	}
	return out, nil
}

// PlanLeave checks that the local node can leave its network, and warns about what would be lost. Without
// force, the node must have no replicas and no copies.
func PlanLeave(ctx context.Context, c *client.Client, force bool) (ForgetPlan, error) {
	if !c.IsLocal() {
		return ForgetPlan{}, usererr.Errorf(api.ExitUsage, "form is not connected to a node on this machine").
			Hint("run the command on the node, with sudo if formd runs as root").Hint("or remove the node as its operator: {form node forget NODE}")
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return ForgetPlan{}, err
	}
	n := self.Node
	if self.HasRoot || self.Network.Open {
		return ForgetPlan{Node: n, Name: c.NodeName(ctx, n.Key)}, nil // the node will refuse, and say why
	}
	if n.Instances+n.Copies > 0 && !force {
		return ForgetPlan{}, usererr.Errorf(api.ExitFailed, "this node still runs or keeps copies of %s", phrase.Count(n.Instances+n.Copies, "replica")).
			Hint("first move them to other nodes: {form node drain}").Hint("to stop them and leave anyway, add --force")
	}
	return PlanForget(ctx, c, ForgetRequest{Node: n.Key.String(), Force: true})
}

// Leave removes the local node from its network permanently. It needs no key.
func Leave(ctx context.Context, c *client.Client, p ForgetPlan) (api.Forgotten, error) {
	return c.API().Forget(ctx, p.Node.Key, api.ForgetRequest{Leave: true})
}

// AssignOperator makes the root key assign a node's operator. The zero key removes the assignment.
func AssignOperator(ctx context.Context, c *client.Client, n api.Node, operator stmt.Key) error {
	f, err := AsFounder(ctx, c)
	if f != nil {
		err = f.change(ctx, n.Key, func(r rootkey.Rules) error { return r.NameOperator(ctx, n.Key, operator) })
	} else if err == nil {
		err = c.API().NameOperator(ctx, n.Key, operator)
	}
	if err == nil {
		warnUnconfirmedOperator(ctx, n, operator)
	}
	return err
}

func warnUnconfirmedOperator(ctx context.Context, n api.Node, op stmt.Key) {
	if !op.IsZero() && !slices.Contains(n.Operators, op) {
		progress.Warn(ctx, client.KindMembers,
			"the node does not name this operator, so it is not a peer of the operator's devices\nhint: on the node: formd run --operator %s", op)
	}
}

// ConfirmOperator signs that the caller operates a node, or with remove withdraws that for good. It
// returns the node, and its confirmed operator or the zero key.
func ConfirmOperator(ctx context.Context, c *client.Client, name string, remove bool) (node, operator stmt.Key, err error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return node, operator, err
	}
	n, err := c.FindNode(ctx, name)
	if err != nil {
		key, perr := stmt.ParseKey(name) // the node may be gone or unknown
		if perr != nil || !remove {
			return node, operator, err
		}
		n.Key = key
	}
	node, operator = n.Key, au.Owner()
	listed := slices.ContainsFunc(au.Devices(), func(d crdt.Device) bool { return d.Node && d.Key == n.Key })
	var raws [][]byte
	switch {
	case remove && !listed:
		return node, operator, usererr.Errorf(api.ExitNotFound, "you have not confirmed that you operate %s", c.NodeName(ctx, n.Key))
	case remove:
		operator = stmt.Key{}
		raws, err = au.RemoveDevice(n.Key)
	case !listed:
		raws, err = au.SetDevice(crdt.Device{Key: n.Key, Node: true})
	}
	switch {
	case errors.Is(err, stmt.ErrInvalid):
		return node, operator, usererr.Errorf(api.ExitUsage, "%w", err)
	case errors.Is(err, crdt.ErrQuota):
		return node, operator, usererr.Errorf(api.ExitNotAllowed, "%w", err).
			Hint("withdraw the confirmation of a node that is gone, with {form node operator --remove}")
	case err != nil:
		return node, operator, client.ExplainSignError("confirm that you operate a node", "", err)
	}
	// A node names the owner who confirms through its socket.
	isNamed := !remove && n.Self && c.IsLocal() && len(n.Operators) < stmt.MaxOperators
	if isNamed && listed {
		raws, err = au.SetDevice(crdt.Device{Key: n.Key, Node: true})
	}
	if len(raws) > 0 && err == nil {
		_, err = c.API().Submit(ctx, raws)
	}
	if err != nil {
		return node, operator, err
	}
	if !isNamed {
		warnUnconfirmedOperator(ctx, n, operator)
	}
	return node, operator, nil
}
