package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/spell"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
)

// instanceRef is a user's reference to an instance or one of its replicas:
// [USER@]NAME|ID|ADDRESS[/SLOT], or a name on the mesh.
type instanceRef struct {
	text  string // as written, without the user
	user  string
	name  string
	slot  int      // -1 means any
	owner stmt.Key // zero means the caller
}

func parseRef(s string) (instanceRef, error) {
	h := instanceRef{slot: -1, name: s}
	if u, rest, ok := strings.Cut(h.name, "@"); ok {
		if u == "" || strings.HasPrefix(u, "-") {
			return h, usererr.Errorf(api.ExitUsage, "%q: no user before the @", s)
		}
		h.user, h.name = u, rest
	}
	h.text = h.name
	if n, slot, ok := strings.Cut(h.name, "/"); ok {
		v, err := strconv.ParseUint(slot, 10, 16)
		if err != nil {
			return h, usererr.Errorf(api.ExitUsage, "%q: the replica after the / must be a number, as in name/0", s)
		}
		h.name, h.slot = n, int(v)
	}
	h.name = strings.TrimSuffix(strings.ToLower(h.name), ".")
	if h.name == "" || strings.HasPrefix(h.name, "-") {
		return h, usererr.Errorf(api.ExitUsage, "%q is not an instance name", s).
			Hint("use an instance's name, its ID, or a replica such as web/0; to list them: form ls")
	}
	return h, nil
}

// inZone resolves h if it is a mesh name in zone, and otherwise returns h unchanged.
func (h instanceRef) inZone(zone string) (instanceRef, error) {
	ref, ok := names.Parse(h.name, zone)
	if !ok {
		return h, nil
	}
	if h.slot >= 0 && ref.Slot >= 0 {
		return h, usererr.Errorf(api.ExitUsage, "%q names two replicas", h.text)
	}
	h.name, h.owner, h.slot = ref.App, ref.Owner, max(h.slot, ref.Slot)
	return h, nil
}

// isDomain reports whether the name may be a mesh name. Instance names have no dots.
func (h instanceRef) isDomain() bool {
	_, err := netip.ParseAddr(h.name)
	return err != nil && strings.Contains(h.name, ".")
}

// parseWholeRef is parseRef that refuses a replica or a user.
func parseWholeRef(s string) (instanceRef, error) {
	h, err := parseRef(s)
	if err == nil {
		err = h.requireWhole()
	}
	return h, err
}

// requireWhole fails if h names a replica or a user.
func (h instanceRef) requireWhole() error {
	switch {
	case h.slot >= 0:
		return usererr.Errorf(api.ExitUsage, "%s names one replica, but this command acts on the whole instance", h.text).
			Hint("omit /%d, and write just %s", h.slot, h.name)
	case h.user != "":
		return usererr.Errorf(api.ExitUsage, "%s@%s names a user, but this command acts on the whole instance", h.user, h.text).
			Hint("omit %s@, and write just %s", h.user, h.name)
	}
	return nil
}

// findInstance looks h up among the caller's instances, and an ID also among everyone's. It also
// returns h, resolved in the network's zone.
func (a *app) findInstance(ctx context.Context, c *swarm.Conn, h instanceRef) (api.Instance, instanceRef, error) {
	if h.isDomain() {
		_, settings, err := c.NetworkSettings(ctx)
		if err == nil {
			h, err = h.inZone(settings.Full().Zone)
		}
		if err != nil {
			return api.Instance{}, h, err
		}
	}
	i, err := a.findByRef(ctx, c, h)
	return i, h, err
}

// findWholeInstance is findInstance that refuses a replica or a user.
func (a *app) findWholeInstance(ctx context.Context, c *swarm.Conn, h instanceRef) (api.Instance, error) {
	i, h, err := a.findInstance(ctx, c, h)
	if err == nil {
		err = h.requireWhole()
	}
	return i, err
}

// ownerFilter returns the owner whose instances a command reads. On a node's own machine without a
// kit or key, it returns nil for all owners: the local socket needs no key for reading.
func (a *app) ownerFilter(c *swarm.Conn) (*stmt.Key, error) {
	owner, err := a.ownerKey()
	if err != nil {
		if c.IsLocal() && a.hasNoKitOrKey() {
			return nil, nil
		}
		return nil, err
	}
	return &owner, nil
}

func (a *app) findByRef(ctx context.Context, c *swarm.Conn, h instanceRef) (api.Instance, error) {
	owner, err := a.ownerFilter(c)
	if err != nil {
		return api.Instance{}, err
	}
	if !h.owner.IsZero() {
		owner = &h.owner
	}
	mine, err := c.API().Instances(ctx, owner)
	if err != nil {
		return api.Instance{}, err
	}
	found := matchInstances(mine, h.name)
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return a.findForeign(ctx, c, h, mine)
	}
	return api.Instance{}, ambiguousInstanceError(h.text, found)
}

// findForeign looks for another owner's instance by its ID, or with a.anyOwner also by its name.
func (a *app) findForeign(ctx context.Context, c *swarm.Conn, h instanceRef, mine []api.Instance) (api.Instance, error) {
	if looksLikeID(h.name) {
		inst, err := c.API().Instance(ctx, h.name)
		if err == nil || api.ExitCode(err) != api.ExitNotFound {
			return inst, err
		}
	}
	if a.anyOwner && c.IsLocal() && h.owner.IsZero() {
		all, err := c.API().Instances(ctx, nil)
		if err != nil {
			return api.Instance{}, err
		}
		switch found := matchInstances(all, h.name); len(found) {
		case 0:
		case 1:
			return found[0], nil
		default:
			return api.Instance{}, ambiguousInstanceError(h.text, found)
		}
	}
	e := usererr.Errorf(api.ExitNotFound, "you have no instance %q", h.name)
	if me, err := a.ownerKey(); err == nil && len(mine) == 0 {
		if why := a.removalNotice(ctx, c, me); why != "" {
			return api.Instance{}, e.Hint("%s", why)
		}
	}
	var all []string
	for _, i := range mine {
		all = append(all, i.Name)
		if i.Spec.Env[serviceVariable] == h.name {
			e.Hint("the compose service %s is the instance %s", h.name, i.Name)
		}
	}
	if near := spell.Nearest(h.name, all); near != "" {
		e.Hint("did you mean %s?", near)
	}
	return api.Instance{}, e.Hint("to list your instances: form ls (add --all for other owners')")
}

// matchInstances returns the instances that match name. An exact name or ID wins over a mesh
// address, and an address over a prefix of an ID.
func matchInstances(all []api.Instance, name string) []api.Instance {
	pick := func(ok func(api.Instance) bool) (out []api.Instance) {
		for _, i := range all {
			if ok(i) {
				out = append(out, i)
			}
		}
		return out
	}
	if f := pick(func(i api.Instance) bool { return i.ID == name || i.Name == name }); len(f) > 0 {
		return f
	}
	if addr, err := netip.ParseAddr(name); err == nil {
		is := func(s *string) bool {
			if s == nil {
				return false
			}
			got, err := netip.ParseAddr(*s)
			return err == nil && got == addr
		}
		return pick(func(i api.Instance) bool {
			return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return is(r.Address) || is(r.Address6) })
		})
	}
	if len(name) < 6 {
		return nil
	}
	return pick(func(i api.Instance) bool { return strings.HasPrefix(i.ID, name) })
}

func looksLikeID(s string) bool {
	return len(s) == 32 && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz234567") == ""
}

func ambiguousInstanceError(what string, found []api.Instance) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%q matches %d instances:", what, len(found))
	for _, i := range found {
		fmt.Fprintf(&b, "\n  %s  %s  %s", i.ID, i.Name, i.Status)
	}
	return usererr.Errorf(api.ExitUsage, "%s", b.String()).Hint("use the ID")
}

// reachableReplicas returns the replicas that may answer, best first: ready before running, and
// alive before suspect. If h names a slot, it returns only that slot's.
func reachableReplicas(i api.Instance, h instanceRef) ([]api.Replica, error) {
	var out []api.Replica
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		slots[r.Slot] = true
		if h.slot >= 0 && r.Slot != h.slot {
			continue
		}
		if replicaRank(r) < notRunning {
			out = append(out, r)
		}
	}
	if len(out) > 0 {
		slices.SortStableFunc(out, func(a, b api.Replica) int { return cmp.Compare(replicaRank(a), replicaRank(b)) })
		return out, nil
	}
	if h.slot >= 0 && !slots[h.slot] && h.slot >= i.Desired.Replicas {
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no replica %d; its number of replicas is %d", i.Name, h.slot, i.Desired.Replicas).
			Hint("form manage inspect %s", i.Name)
	}
	what := i.Name
	if h.slot >= 0 {
		what = fmt.Sprintf("%s/%d", i.Name, h.slot)
	}
	if i.Desired.Phase == "stopped" {
		return nil, usererr.Errorf(api.ExitFailed, "%s is stopped", what).Hint("form manage start %s", i.Name)
	}
	return nil, usererr.Errorf(api.ExitFailed, "%s is not running: %s", what, statusText(i)).
		Hint("to see why: form manage explain %s", i.Name)
}

// notRunning is the lowest rank of a replica that has no guest to talk to.
const notRunning = 10

func replicaRank(r api.Replica) int {
	n := notRunning
	switch r.Phase {
	case "running", "unhealthy", "draining":
		n = 2
		if r.Ready {
			n = 0
		}
	case "launching":
		n = 4
	}
	switch r.Live {
	case "suspect":
		n++
	case "dead":
		n += 5
	}
	return n
}

// tryReplicas calls f for each replica that may answer, until one is reachable.
func (a *app) tryReplicas(i api.Instance, h instanceRef, f func(api.Replica) error) error {
	list, err := reachableReplicas(i, h)
	if err != nil {
		return err
	}
	var first error
	for n, r := range list {
		err := f(r)
		var u *swarm.UnreachableError
		if err == nil || !errors.As(err, &u) && api.ExitCode(err) != api.ExitUnreachable {
			return a.explainSilentNode(i, r, err)
		}
		if first == nil {
			first = a.explainSilentNode(i, r, err)
		}
		if n+1 < len(list) {
			a.p.Note("replica %s/%d on node %s: %v; trying the next", i.Name, r.Slot, a.nodeName(r.Node), err)
		}
	}
	return first
}

// explainSilentNode names the cause if a request for a replica timed out or got no answer, and the
// swarm also doubts that its node is alive. The exit code stays. Other errors are returned as is.
func (a *app) explainSilentNode(i api.Instance, r api.Replica, err error) error {
	if err == nil || r.Live != "dead" && r.Live != "suspect" {
		return err
	}
	code := a.exitCode(err)
	if code != api.ExitTimeout && code != api.ExitUnreachable {
		return err
	}
	e := usererr.Errorf(code, "%s/%d is on node %s, which does not answer", i.Name, r.Slot, a.nodeName(r.Node))
	e.Err = err
	return e.Hint("start that node again; to check the instance: form status %s", i.Name)
}

// hasLog reports whether form logs has anything to show: a replica has run, and its node is not
// dead.
func hasLog(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Live != "dead" && (r.StartedAt != nil || r.Phase == "running" || r.Phase == "unhealthy")
	})
}
