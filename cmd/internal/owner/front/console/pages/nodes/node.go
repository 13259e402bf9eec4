package nodes

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Ref names a node by its whole key.
type Ref struct {
	Node stmt.Key `json:"node"`
}

// Details are those of form node status.
type Details struct {
	Version       string              `json:"version"`
	Accel         string              `json:"accel"`
	Addresses     []string            `json:"addresses"`
	Operators     []stmt.Key          `json:"operators"`
	Assigned      stmt.Key            `json:"assigned,omitzero"` // the operator that the root key has named
	Contact       string              `json:"contact"`
	Accepts       string              `json:"accepts"`
	Labels        string              `json:"labels"`
	Reserved      string              `json:"reserved"`
	PerOwner      string              `json:"per_owner"`
	Strangers     string              `json:"strangers"`
	Packs         int                 `json:"packs"`
	Twin          string              `json:"twin"`
	Equivocations string              `json:"equivocations"`
	Unwritable    bool                `json:"unwritable"`
	Vouches       []api.Vouch         `json:"vouches"`            // of others
	OwnVouch      *api.Vouch          `json:"own_vouch,omitzero"` // its signature is verified
	Events        []history.PastEvent `json:"events"`
}

func readDetails(ctx context.Context, c *client.Client, r Ref) (Details, error) {
	n, err := c.FindNode(ctx, r.Node.String())
	if err != nil {
		return Details{}, err
	}
	reserve, perOwner := nodelabel.LimitsIn(n.Labels)
	labels := maps.Clone(n.Labels)
	delete(labels, nodelabel.Accept)
	d := Details{
		Version: n.Version, Accel: n.Accel, Addresses: lists.OrEmpty(n.Addrs), Operators: lists.OrEmpty(n.Operators), Assigned: n.Operator, Contact: n.Contact,
		Accepts: api.DescribeAcceptLabel(n.Labels[nodelabel.Accept]), Labels: admin.NodeLabelsText(labels), Packs: len(n.Holds),
		Reserved: admin.LimitsText(stmt.Quota{CPUs: reserve.CPUs, Memory: reserve.Memory, Disk: reserve.Disk}), PerOwner: admin.LimitsText(perOwner),
		Strangers: admin.StrangerLimitsText(n.StrangerLimits), Twin: n.Twin, Equivocations: admin.EquivocationsText(n.Equivocations),
		Unwritable: nodelabel.Unwritable(n.Labels), Vouches: lists.OrEmpty(n.Vouches), Events: logs.RecentEvents(ctx, c, api.HistoryOptions{Node: n.Key}),
	}
	me, err := c.OwnerFilter()
	if me == nil {
		return d, err
	}
	d.Vouches = slices.DeleteFunc(d.Vouches, func(v api.Vouch) bool { return v.By == *me })
	own, err := hosting.VouchesBy(ctx, c, *me)
	if v, exists := own.For(n.Key); exists && !v.Withdrawn {
		d.OwnVouch = new(api.VouchOf(*me, v))
	}
	return d, err
}

const (
	checksTimeout = 30 * time.Second // as in form doctor
	maxChecks     = 100              // a stranger's node may send any number
)

// readChecks asks a node to check itself, as form doctor does when it is connected to that node.
func readChecks(ctx context.Context, c *client.Client, r Ref) ([]api.Check, error) {
	ctx, cancel := context.WithTimeout(ctx, checksTimeout)
	defer cancel()
	node := c.API()
	self, err := node.Node(ctx)
	if err == nil && self.Node.Key != r.Node {
		node, err = c.APIOf(ctx, r.Node)
	}
	if err != nil {
		return nil, err
	}
	checks, err := node.Doctor(ctx)
	return lists.OrEmpty(checks[:min(len(checks), maxChecks)]), err
}

// requireSocketOf fails unless the client uses this node's socket. The requests of an operator name no
// node, and the console may have connected to another one since the page was drawn.
func requireSocketOf(ctx context.Context, c *client.Client, node stmt.Key) error {
	self, err := c.API().Node(ctx)
	if err != nil || c.IsLocal() && self.Node.Key == node {
		return err
	}
	return usererr.Errorf(api.ExitNotAllowed, "the console does not use the socket of node %s, so it has changed nothing", c.NodeName(ctx, node)).
		Hint("run this on that node's host: {form ui}")
}

// DrainRequest starts or ends a drain.
type DrainRequest struct {
	Ref
	On   bool `json:"on"`
	Wait bool `json:"wait"`
}

func planDrain(ctx context.Context, c *client.Client, r Ref) error {
	return admin.PlanDrain(ctx, c, r.Node)
}

// drain returns the number of replicas that still run on the node.
func drain(ctx context.Context, c *client.Client, r DrainRequest) (int, error) {
	if err := requireSocketOf(ctx, c, r.Node); err != nil {
		return 0, err
	}
	return admin.Drain(ctx, c, r.On, r.On && r.Wait)
}

func readRefusals(ctx context.Context, c *client.Client, r Ref) ([]api.Refusal, error) {
	if err := requireSocketOf(ctx, c, r.Node); err != nil {
		return nil, err
	}
	list, err := c.API().Refusals(ctx)
	return lists.OrEmpty(list), err
}

// RefuseRequest starts or ends the refusal of an owner or an instance.
type RefuseRequest struct {
	Ref
	Target string `json:"target"`
	Reason string `json:"reason"`
	Undo   bool   `json:"undo"`
}

func planRefusal(ctx context.Context, c *client.Client, r RefuseRequest) (api.RefuseRequest, error) {
	if err := requireSocketOf(ctx, c, r.Node); err != nil {
		return api.RefuseRequest{}, err
	}
	return admin.PlanRefusal(ctx, c, r.Target, r.Undo)
}

func refuse(ctx context.Context, c *client.Client, r RefuseRequest) (api.Refused, error) {
	if err := requireSocketOf(ctx, c, r.Node); err != nil {
		return api.Refused{}, err
	}
	return admin.Refuse(ctx, c, r.Target, r.Reason, r.Undo)
}

// VouchRequest has the flags of form node vouch. An empty one is not given.
type VouchRequest struct {
	Ref
	CPUs   string `json:"cpus"`
	Memory string `json:"memory"`
	Region string `json:"region"`
	Domain string `json:"domain"`
	Undo   bool   `json:"undo"`
}

func vouch(ctx context.Context, c *client.Client, r VouchRequest) (api.Vouch, error) {
	var f flags
	v := admin.VouchRequest{
		Node: r.Node.String(), CPUs: orZero(f.count("cpus", r.CPUs, 1)), Memory: orZero(f.size("memory", r.Memory)),
		Region: f.text(r.Region), Domain: f.text(r.Domain), Undo: r.Undo,
	}
	if f.err != nil {
		return api.Vouch{}, f.err
	}
	return admin.Vouch(ctx, c, v)
}

func planVouch(ctx context.Context, c *client.Client, r Ref) error {
	return admin.PlanVouch(ctx, c, r.Node.String())
}

func planWithdrawal(ctx context.Context, c *client.Client, r Ref) (admin.WithdrawalPlan, error) {
	return admin.PlanWithdrawal(ctx, c, r.Node.String())
}

// ForgetRequest names a node that is not alive.
type ForgetRequest struct {
	Ref
	DropBases bool `json:"drop_bases"`
}

func planForget(ctx context.Context, c *client.Client, r ForgetRequest) (admin.ForgetPlan, error) {
	return admin.PlanForget(ctx, c, admin.ForgetRequest{Node: r.Node.String(), DropBases: r.DropBases})
}

func forget(ctx context.Context, c *client.Client, r ForgetRequest) (api.Forgotten, error) {
	p, err := planForget(ctx, c, r)
	if err != nil {
		return api.Forgotten{}, err
	}
	return admin.Forget(ctx, c, p)
}
