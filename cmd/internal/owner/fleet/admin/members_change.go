package admin

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// QuotaChange has new limits. A nil limit stays as it is, and 0 means no limit.
type QuotaChange struct {
	Instances, Replicas, CPUs *int
	Memory, Disk              *uint64
}

// IsZero reports whether q changes no limit.
func (q QuotaChange) IsZero() bool { return q == QuotaChange{} }

// ApplyTo returns old with the new limits.
func (q QuotaChange) ApplyTo(old api.Quota) api.Quota {
	return api.Quota{
		Instances: *cmp.Or(q.Instances, &old.Instances), Replicas: *cmp.Or(q.Replicas, &old.Replicas), CPUs: *cmp.Or(q.CPUs, &old.CPUs),
		Memory: *cmp.Or(q.Memory, &old.Memory), Disk: *cmp.Or(q.Disk, &old.Disk),
	}
}

// ParseOwnerKey parses the peer ID of another owner.
func ParseOwnerKey(text string) (stmt.Key, error) {
	key, err := stmt.ParseKey(text)
	if err != nil {
		return key, usererr.Errorf(api.ExitUsage, "%w", err).Hint("to get the key, run this on the owner's machine: {form key show}")
	}
	return key, nil
}

// AddMember admits an owner or an operator with these limits. Without any, the owner keeps its previous ones.
func AddMember(ctx context.Context, c *client.Client, key stmt.Key, role string, limits QuotaChange, f fence.Change) (api.Member, error) {
	if err := PlanReadmission(ctx, c, key); err != nil {
		return api.Member{}, err
	}
	if !limits.IsZero() {
		return AdmitFenced(ctx, c, key, api.AdmitRequest{Role: role, Quota: limits.ApplyTo(api.Quota{})}, f)
	}
	quota, byTicket, err := PreviousQuota(ctx, c, key)
	if err != nil {
		return api.Member{}, err
	}
	earlier, _ := RecallQuota(ctx, c, key)
	m, err := AdmitFenced(ctx, c, key, api.AdmitRequest{Role: role, Quota: quota}, f)
	switch {
	case err != nil:
	case quota == (api.Quota{}) && earlier != quota:
		progress.Note(ctx, client.KindMembers, "this owner has no limits; to set its earlier ones: {form member quota %s %s}", key, QuotaArgs(earlier))
	case quota == (api.Quota{}):
		progress.Note(ctx, client.KindMembers, "this owner has no limits; to set one: {form member quota %s --max-replicas 10}", key)
	case byTicket:
		progress.Note(ctx, client.KindMembers, "the limits of its ticket apply again; to change them: {form member quota %s --max-replicas 10}", key)
	}
	return m, err
}

// QuotaRequest changes a member's limits, its budget of state, or both.
type QuotaRequest struct {
	Member string // see FindMember
	Limits QuotaChange
	Budget *uint64 // nil keeps it
}

// QuotaPlan is a QuotaRequest that has been checked.
type QuotaPlan struct {
	StopsReplicas bool // the owner uses more than a new limit allows
	member        api.Member
	requests      []api.AdmitRequest
}

// PlanQuota checks a request, and warns if replicas would stop.
func PlanQuota(ctx context.Context, c *client.Client, r QuotaRequest) (p QuotaPlan, err error) {
	if p.member, err = FindMember(ctx, c, r.Member); err != nil {
		return p, err
	}
	if r.Budget != nil {
		p.requests = append(p.requests, api.AdmitRequest{Budget: r.Budget})
	}
	m, admit := p.member, api.AdmitRequest{Quota: r.Limits.ApplyTo(p.member.Quota)}
	switch {
	case r.Limits.IsZero():
		return p, nil
	case slices.Contains(m.Roles, string(stmt.RoleOperator)):
		admit.Role = string(stmt.RoleOperator)
	case !slices.Contains(m.Roles, string(stmt.RoleOwner)):
		return p, usererr.Errorf(api.ExitUsage, "%s is not an owner", m.Key).Hint("to admit it: {form member add %s}", m.Key)
	}
	replicas := m.Usage
	replicas.Disk -= min(m.CopiesDisk, replicas.Disk)
	if over := edit.ExceededLimits(replicas, admit.Quota); len(over) > 0 {
		p.StopsReplicas = true
		progress.Warn(ctx, client.KindQuota, "this owner has %s; replicas over the limit will stop", strings.Join(over, ", "))
		if admit.Quota.Disk > 0 && replicas.Disk > admit.Quota.Disk {
			progress.Note(ctx, client.KindQuota, "a replica keeps running if its release asks for a disk that fits, and only its older volumes are larger")
		}
	} else if over := edit.ExceededLimits(m.Usage, admit.Quota); len(over) > 0 {
		progress.Warn(ctx, client.KindQuota, "this owner has %s; some of its replicas will lose copies", strings.Join(over, ", "))
	}
	p.requests = append(p.requests, admit)
	return p, nil
}

// ApplyQuota carries out a plan, and returns the member as it is then.
func ApplyQuota(ctx context.Context, c *client.Client, p QuotaPlan) (m api.Member, err error) {
	m = p.member
	for _, r := range p.requests {
		if m, err = AdmitMember(ctx, c, p.member.Key, r); err != nil {
			break
		}
	}
	return m, err
}

// RemovalPlan is the removal of an owner or an operator.
type RemovalPlan struct {
	Instances int // that would stop
	member    api.Member
}

// PlanRemoval names the instances that would stop. For a node, use PlanForget first.
func PlanRemoval(ctx context.Context, c *client.Client, m api.Member) (RemovalPlan, error) {
	list, err := c.API().Instances(ctx, &m.Key)
	names := lists.Map(list, func(i api.Instance) string { return i.Name })
	if len(names) > 0 {
		progress.Note(ctx, client.KindMembers, "%s of this owner will stop: %s", phrase.Count(len(names), "instance"), strings.Join(names, ", "))
		progress.Note(ctx, client.KindMembers, "nodes keep their disks for seven days; until then, admitting the owner again brings everything back")
	}
	progress.Note(ctx, client.KindMembers, "no ticket will admit %s again, and the network forgets a quota that you have set", m.Key.Short())
	return RemovalPlan{Instances: len(names), member: m}, cmp.Or(err, warnOwnRemoval(ctx, c, m.Key))
}

// warnOwnRemoval warns if the caller is among the members that are to be removed.
func warnOwnRemoval(ctx context.Context, c *client.Client, members ...stmt.Key) error {
	owner, err := c.OwnerFilter()
	if owner != nil && slices.Contains(members, *owner) {
		progress.Warn(ctx, client.KindMembers, "the member %s is you: your own instances stop, and the nodes then refuse your key", owner.Short())
	}
	return err
}

// ApplyRemoval removes the member, and tells how to undo that and which tickets still admit the person.
func ApplyRemoval(ctx context.Context, c *client.Client, p RemovalPlan) (api.Member, error) {
	m := p.member
	if slices.Contains(m.Roles, string(stmt.RoleOwner)) || slices.Contains(m.Roles, string(stmt.RoleOperator)) {
		RememberQuota(ctx, c, m.Key, m.Quota)
	}
	done, err := removeMember(ctx, c, m.Key)
	if err != nil {
		return done, err
	}
	progress.Note(ctx, client.KindMembers, "member %s is removed from the network", m.Key.Short())
	if p.Instances > 0 {
		progress.Note(ctx, client.KindMembers, "nodes keep the disks for 7 days; to bring everything back: {form member add %s %s}", m.Key, QuotaArgs(m.Quota))
	}
	return done, noteTickets(ctx, c, m)
}

// QuotaArgs returns the flags that set these limits.
func QuotaArgs(q api.Quota) (words []string) {
	add := func(isSet bool, flag, value string) {
		if isSet {
			words = append(words, flag, value)
		}
	}
	add(q.Instances > 0, "--max-instances", strconv.Itoa(q.Instances))
	add(q.Replicas > 0, "--max-replicas", strconv.Itoa(q.Replicas))
	add(q.CPUs > 0, "--max-cpus", strconv.Itoa(q.CPUs))
	add(q.Memory > 0, "--max-memory", phrase.ExactSize(q.Memory))
	add(q.Disk > 0, "--max-disk", phrase.ExactSize(q.Disk))
	return words
}

// CheckTicketLifetime refuses a lifetime that nobody could use.
func CheckTicketLifetime(ttl time.Duration) error {
	if ttl < time.Minute {
		return usererr.Errorf(api.ExitUsage, "--ttl: %s is less than a minute", ttl)
	}
	return nil
}

// CreateTicket is Invite for a person. It tells how long the ticket lasts, and warns if its owners could not ship.
func CreateTicket(ctx context.Context, c *client.Client, r api.InviteRequest) (api.Invite, error) {
	inv, err := invite(ctx, c, r)
	if err != nil {
		return inv, err
	}
	until := "at any time, because the network is open"
	if !inv.Expires.IsZero() {
		until = "until " + phrase.Time(&inv.Expires)
	}
	progress.Note(ctx, client.KindMembers, "anyone who has this ticket can join %s", until)
	if len(r.Roles)+len(r.Operators) == 0 && !r.Public && !inv.Expires.IsZero() {
		progress.Note(ctx, client.KindMembers, "it admits owners; for a ticket that admits nodes: {form member invite --role node}")
	}
	if r.Quota != (api.Quota{}) && !r.Public {
		if self, err := c.API().Node(ctx); err != nil {
			progress.Warn(ctx, client.KindQuota, "cannot tell whether owners need a ticket in this network: %v", err)
		} else if self.Network.AnyOwner {
			progress.Warn(ctx, client.KindQuota, "this network also admits owners without a ticket, because of --accept any, and they get no quota\n"+
				"hint: to limit an owner: {form member quota KEY}")
		}
	}
	if slices.Contains(r.Roles, string(stmt.RoleOwner)) && !slices.Contains(r.Roles, string(stmt.RoleNode)) {
		packs.WarnNoHost(ctx, c)
	}
	return inv, nil
}
