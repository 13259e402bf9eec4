package nodes

import (
	"cmp"
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Access lets a page offer only what can work. The verbs and the nodes decide.
type Access struct {
	Root     bool `json:"root"`    // the caller is the founder, or the operator of a node with the root key
	Limited  bool `json:"limited"` // the caller's key acts for another owner
	Open     bool `json:"open"`    // the network has no root key
	Public   bool `json:"public"`
	AnyOwner bool `json:"any_owner"` // owners need no ticket
}

func readAccess(ctx context.Context, c *client.Client, _ route.None) (Access, error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return Access{}, err
	}
	founder, err := admin.AsFounder(ctx, c)
	if err != nil {
		return Access{}, err
	}
	a := Access{Root: founder != nil || self.HasRoot && c.IsOperator(self), Open: self.Network.Open, Public: self.Network.Public, AnyOwner: self.Network.AnyOwner}
	owner, err := c.OwnerFilter()
	if owner == nil {
		return a, err
	}
	key, err := c.Key()
	a.Limited = self.LimitedKey || err == nil && stmt.KeyOf(key) != *owner
	return a, err
}

func listMembers(ctx context.Context, c *client.Client, _ route.None) ([]api.Member, error) {
	list, err := c.API().Members(ctx)
	for i, m := range list {
		list[i].Roles, list[i].Admissions = lists.OrEmpty(m.Roles), lists.OrEmpty(m.Admissions)
	}
	return lists.OrEmpty(list), err
}

// AdmitRequest has the arguments of form member add. Unlike there, a limit that is not given stays as it was.
type AdmitRequest struct {
	Key    string `json:"key"`
	Role   string `json:"role"`
	Limits Limits `json:"limits"`
}

func (r AdmitRequest) plan(ctx context.Context, c *client.Client) (key stmt.Key, quota api.Quota, err error) {
	if key, err = admin.ParseOwnerKey(r.Key); err != nil {
		return key, quota, err
	}
	var f flags
	limits := f.limits(r.Limits)
	if f.err != nil {
		return key, quota, f.err
	}
	quota, _, err = admin.PreviousQuota(ctx, c, key)
	return key, limits.ApplyTo(quota), err
}

// EarlierQuota has the limits of a removed owner that only the kit remembers, and the plan of its return.
type EarlierQuota struct {
	Quota api.Quota    `json:"quota"`
	Plan  planned.Plan `json:"plan"`
}

func readEarlierQuota(ctx context.Context, c *client.Client, r AdmitRequest) (e EarlierQuota, _ error) {
	key, err := admin.ParseOwnerKey(r.Key)
	if err != nil {
		return e, err
	}
	e.Plan, err = planned.Collect(ctx, func(ctx context.Context) (err error) {
		e.Quota, err = admin.ForgottenQuota(ctx, c, key)
		return cmp.Or(err, admin.PlanReadmission(ctx, c, key))
	})
	return e, err
}

// planAdmission returns the quota that the member would get.
func planAdmission(ctx context.Context, c *client.Client, r AdmitRequest) (api.Quota, error) {
	_, quota, err := r.plan(ctx, c)
	return quota, err
}

func admit(ctx context.Context, c *client.Client, r AdmitRequest) (api.Member, error) {
	key, quota, err := r.plan(ctx, c)
	if err != nil {
		return api.Member{}, err
	}
	return admin.AdmitMember(ctx, c, key, api.AdmitRequest{Role: r.Role, Quota: quota})
}

// KeyRef names a member, or one of the caller's limited keys.
type KeyRef struct {
	Key stmt.Key `json:"key"`
}

// QuotaRequest has the arguments of form member quota.
type QuotaRequest struct {
	KeyRef
	Limits       Limits `json:"limits"`
	Budget       string `json:"budget"`
	StopReplicas bool   `json:"stop_replicas"` // the user has seen that replicas would stop
}

func planQuota(ctx context.Context, c *client.Client, r QuotaRequest) (admin.QuotaPlan, error) {
	var f flags
	q := admin.QuotaRequest{Member: r.Key.String(), Limits: f.limits(r.Limits), Budget: f.sizeLimit("max-state", r.Budget)}
	if f.err != nil {
		return admin.QuotaPlan{}, f.err
	}
	return admin.PlanQuota(ctx, c, q)
}

func setQuota(ctx context.Context, c *client.Client, r QuotaRequest) (api.Member, error) {
	p, err := planQuota(ctx, c, r)
	if err != nil {
		return api.Member{}, err
	}
	if p.StopsReplicas && !r.StopReplicas {
		return api.Member{}, usererr.Errorf(api.ExitFailed, "these limits would stop replicas, so the quota is unchanged").Hint("raise the limits, or confirm again")
	}
	return admin.ApplyQuota(ctx, c, p)
}

// planRemoval refuses a node, whose removal has its own plan.
func planRemoval(ctx context.Context, c *client.Client, r KeyRef) (admin.RemovalPlan, error) {
	m, err := admin.FindMember(ctx, c, r.Key.String())
	if err != nil {
		return admin.RemovalPlan{}, err
	}
	if slices.Contains(m.Roles, string(stmt.RoleNode)) {
		return admin.RemovalPlan{}, usererr.Errorf(api.ExitUsage, "%s is a node", c.NodeName(ctx, r.Key)).
			Hint("forget it on its page, or run: {form member rm %s}", r.Key)
	}
	return admin.PlanRemoval(ctx, c, m)
}

func removeMember(ctx context.Context, c *client.Client, r KeyRef) (api.Member, error) {
	p, err := planRemoval(ctx, c, r)
	if err != nil {
		return api.Member{}, err
	}
	return admin.ApplyRemoval(ctx, c, p)
}

// LimitedKey is a key that acts for the caller.
type LimitedKey struct {
	Key  stmt.Key `json:"key"`
	Name string   `json:"name"`
	May  []string `json:"may"` // empty for a key without scopes
	Mesh bool     `json:"mesh"`
}

func listKeys(ctx context.Context, c *client.Client, _ route.None) ([]LimitedKey, error) {
	devices, err := admin.Devices(ctx, c)
	list := []LimitedKey{}
	for _, d := range devices {
		list = append(list, LimitedKey{Key: d.Key, Name: d.Name, May: lists.OrEmpty(d.May.Words()), Mesh: !d.MeshKey.IsZero()})
	}
	return list, err
}

func planKeyRemoval(ctx context.Context, c *client.Client, r KeyRef) error {
	return admin.PlanDeviceRemoval(ctx, c, r.Key)
}

func removeKey(ctx context.Context, c *client.Client, r KeyRef) (route.None, error) {
	_, err := admin.RemoveDevice(ctx, c, r.Key)
	return route.None{}, err
}
