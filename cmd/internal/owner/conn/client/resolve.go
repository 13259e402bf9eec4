package client

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/spell"
)

// Ref is a user's reference to an instance or one of its replicas:
// [USER@]NAME|ID|ADDRESS[/SLOT], or a name on the mesh.
type Ref struct {
	Text  string // as written, without the user
	User  string
	Name  string
	Slot  int      // -1 means any
	Owner stmt.Key // zero means the caller
	// AnyOwner also matches the names of other owners' instances, on a node's own socket.
	AnyOwner bool
	// Service is set by Find, as api.Instance.Service is.
	Service string

	byAddress bool // Slot comes from a mesh address, which may also stand for the whole instance
}

// ParseRef parses a reference.
func ParseRef(s string) (Ref, error) {
	h := Ref{Slot: -1, Name: s}
	if u, rest, ok := strings.Cut(h.Name, "@"); ok {
		if u == "" || strings.HasPrefix(u, "-") {
			return h, usererr.Errorf(api.ExitUsage, "%q: no user before the @", s)
		}
		h.User, h.Name = u, rest
	}
	h.Text = h.Name
	if n, slot, ok := strings.Cut(h.Name, "/"); ok {
		v, err := strconv.ParseUint(slot, 10, 16)
		if err != nil {
			return h, usererr.Errorf(api.ExitUsage, "%q: the replica after the / must be a number, as in name/0", s)
		}
		h.Name, h.Slot = n, int(v)
	}
	h.Name = strings.TrimSuffix(strings.ToLower(h.Name), ".")
	if h.Name == "" || strings.HasPrefix(h.Name, "-") {
		return h, usererr.Errorf(api.ExitUsage, "%q is not an instance name", s).
			Hint("use an instance's name, its ID, or a replica such as web/0; to list them: {form ls}")
	}
	return h, nil
}

// InZone resolves h if it is a mesh name in zone, and otherwise returns h unchanged.
func (h Ref) InZone(zone string) (Ref, error) {
	ref, ok := names.Parse(h.Name, zone)
	if !ok {
		return h, nil
	}
	if h.Slot >= 0 && ref.Slot >= 0 {
		return h, usererr.Errorf(api.ExitUsage, "%q names two replicas", h.Text)
	}
	h.Name, h.Owner, h.Slot = ref.App, ref.Owner, max(h.Slot, ref.Slot)
	return h, nil
}

// IsDomain reports whether the name may be a mesh name. Instance names have no dots.
func (h Ref) IsDomain() bool {
	_, err := netip.ParseAddr(h.Name)
	return err != nil && strings.Contains(h.Name, ".")
}

// ParseWholeRef is ParseRef that refuses a replica or a user.
func ParseWholeRef(s string) (Ref, error) {
	h, err := ParseRef(s)
	if err == nil {
		err = h.RequireWhole()
	}
	return h, err
}

// RequireWhole fails if h names a replica or a user.
func (h Ref) RequireWhole() error {
	switch {
	case h.Slot >= 0 && !h.byAddress:
		return usererr.Errorf(api.ExitUsage, "%s names one replica, but this command acts on the whole instance", h.Text).
			Hint("omit /%d, and write just %s", h.Slot, h.Name)
	case h.User != "":
		return usererr.Errorf(api.ExitUsage, "%s@%s names a user, but this command acts on the whole instance", h.User, h.Text).
			Hint("omit %s@, and write just %s", h.User, h.Name)
	}
	return nil
}

// Find looks h up among the caller's instances, and an ID also among everyone's. It also
// returns h, resolved in the network's zone. A mesh address selects its replica.
func (c *Client) Find(ctx context.Context, h Ref) (api.Instance, Ref, error) {
	if h.IsDomain() {
		_, settings, err := c.NetworkSettings(ctx)
		if err == nil {
			h, err = h.InZone(settings.Full().Zone)
		}
		if err != nil {
			return api.Instance{}, h, err
		}
	}
	i, err := c.findByRef(ctx, h)
	if err == nil {
		i, err = c.verifyFound(ctx, h, i)
	}
	h.Service = i.Service
	return i, h.withSlotOfAddress(i), err
}

func (h Ref) withSlotOfAddress(i api.Instance) Ref {
	if at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return hasAddress(r, h.Name) }); at >= 0 && h.Slot < 0 {
		h.Slot, h.byAddress = i.Replicas[at].Slot, true
	}
	return h
}

// FindWhole is Find that refuses a replica or a user.
func (c *Client) FindWhole(ctx context.Context, h Ref) (api.Instance, error) {
	i, h, err := c.Find(ctx, h)
	if err == nil {
		err = h.RequireWhole()
	}
	return i, err
}

// FindNamed is FindWhole for a text that is not parsed yet.
func (c *Client) FindNamed(ctx context.Context, text string) (api.Instance, error) {
	h, err := ParseWholeRef(text)
	if err != nil {
		return api.Instance{}, err
	}
	return c.FindWhole(ctx, h)
}

// OwnerFilter returns the owner whose instances a command reads. On a node's own machine without a
// kit or key, it returns nil for all owners: the local socket needs no key for reading.
func (c *Client) OwnerFilter() (*stmt.Key, error) {
	owner, err := c.Owner()
	if err != nil {
		if c.IsLocal() && c.cfg.Keyless {
			return nil, nil
		}
		return nil, err
	}
	return &owner, nil
}

func (c *Client) findByRef(ctx context.Context, h Ref) (api.Instance, error) {
	owner, err := c.OwnerFilter()
	if err != nil {
		return api.Instance{}, err
	}
	if !h.Owner.IsZero() {
		owner = &h.Owner
	}
	mine, err := c.API().Instances(ctx, owner)
	if err != nil {
		return api.Instance{}, err
	}
	found := MatchInstances(mine, h.Name)
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return c.findForeign(ctx, h, mine)
	}
	return api.Instance{}, AmbiguousInstanceError(h.Text, found)
}

// findForeign looks for another owner's instance by its ID, or with h.AnyOwner also by its name.
func (c *Client) findForeign(ctx context.Context, h Ref, mine []api.Instance) (api.Instance, error) {
	if LooksLikeID(h.Name) {
		inst, err := c.API().Instance(ctx, h.Name)
		if err == nil || api.ExitCode(err) != api.ExitNotFound {
			return inst, err
		}
	}
	if h.AnyOwner && c.IsLocal() && h.Owner.IsZero() {
		all, err := c.API().Instances(ctx, nil)
		if err != nil {
			return api.Instance{}, err
		}
		switch found := MatchInstances(all, h.Name); len(found) {
		case 0:
		case 1:
			return found[0], nil
		default:
			return api.Instance{}, AmbiguousInstanceError(h.Text, found)
		}
	}
	e := usererr.Errorf(api.ExitNotFound, "you have no instance %q", h.Name)
	if me, err := c.Owner(); err == nil && len(mine) == 0 {
		if why := c.RemovalNotice(ctx, me); why != nil {
			return api.Instance{}, e.Hint("%s", why)
		}
	}
	if why := c.AloneNotice(ctx); why != nil {
		e.Hint("%s", why)
	}
	var all []string
	for _, i := range mine {
		all = append(append(all, i.Name), appinfo.ListServiceInstances(i)...)
		if i = appinfo.AsService(i, h.Name); i.Service != "" || i.Spec.Env[appinfo.ServiceVariable] == h.Name {
			e.Hint("the compose service %s is the instance %s", h.Name, i.Name)
		}
	}
	if near := spell.Nearest(h.Name, all); near != "" {
		e.Hint("did you mean %s?", near)
	}
	return api.Instance{}, e.Hint("to list your instances: {form ls} (add --all for other owners')")
}

// minIDPrefix is the shortest start of an ID that can name an instance.
const minIDPrefix = 6

// MatchInstances returns the instances that match name. An exact name or ID wins over a mesh
// address, and an address over a prefix of an ID.
func MatchInstances(all []api.Instance, name string) []api.Instance {
	if f := matchServices(all, name); len(f) > 0 && lists.Count(all, func(i api.Instance) bool { return i.Name == name }) < 2 {
		return f
	}
	if f := lists.Filter(all, func(i api.Instance) bool { return i.ID == name || i.Name == name }); len(f) > 0 {
		return f
	}
	if _, err := netip.ParseAddr(name); err == nil {
		return lists.Filter(all, func(i api.Instance) bool {
			return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return hasAddress(r, name) })
		})
	}
	if len(name) < minIDPrefix {
		return nil
	}
	return lists.Filter(all, func(i api.Instance) bool { return strings.HasPrefix(i.ID, name) })
}

func hasAddress(r api.Replica, text string) bool {
	want, err := netip.ParseAddr(text)
	return err == nil && slices.ContainsFunc([]*string{r.Address, r.Address6}, func(s *string) bool {
		if s == nil {
			return false
		}
		got, err := netip.ParseAddr(*s)
		return err == nil && got == want
	})
}

// LooksLikeID reports whether s has the form of a whole instance ID.
func LooksLikeID(s string) bool {
	return len(s) == 32 && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz234567") == ""
}

// AmbiguousInstanceError lists the instances that match a reference which must name only one.
func AmbiguousInstanceError(what string, found []api.Instance) error {
	rows := lists.Join(found, "\n  ", func(i api.Instance) string { return fmt.Sprintf("%s  %s  %s", i.ID, i.Name, i.Status) })
	return usererr.Errorf(api.ExitUsage, "%q matches %d instances:\n  %s", what, len(found), rows).Hint("use the ID")
}
