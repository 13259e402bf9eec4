package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// Events of what owners have signed.
const (
	kindCreated       = "instance-created"
	kindChanged       = "instance-changed"
	kindDeleted       = "instance-deleted"
	kindSecretSet     = "secret-set"
	kindSecretRemoved = "secret-removed"
	kindDeviceIn      = "device-added"
	kindDeviceOut     = "device-removed"
	kindTicketOut     = "ticket-revoked"
	kindOverQuota     = "over-quota"
	kindInQuota       = "within-quota"
)

// maxWishes is how many changes by owners one look tells. In a large network the history
// would else have little but them.
const maxWishes = 20

// wholeInstance is the slot of events that are about no single replica.
const wholeInstance = -1

// wishView is what the chronicle reads of a view to follow what owners and other nodes say.
type wishView interface {
	Version() uint64
	Nodes() []crdt.Node
	Instances() []crdt.Spec // by ID
	Secrets(id string) []crdt.Secret
	Deleted(owner stmt.Key, id string) bool
	Devices(owner stmt.Key) []crdt.Device
}

// wished tells what owners have changed between two looks. The instances of an owner who
// was taken out end with it: one event tells it.
func (c *chronicle) wished(before, after sight) {
	last, now := before.wishes, after.wishes
	if last == nil || now == nil || last.Version() == now.Version() {
		return
	}
	var told []history.PastEvent
	of := func(s crdt.Spec, kind, text string) {
		told = append(told, history.PastEvent{Kind: kind, Instance: s.ID, Name: s.Name, Owner: s.Owner, Slot: wholeInstance, Text: text})
	}
	was, is := last.Instances(), now.Instances()
	for len(was)+len(is) > 0 {
		switch {
		case len(was) == 0 || len(is) > 0 && is[0].ID < was[0].ID:
			s := is[0]
			of(s, kindCreated, fmt.Sprintf("heard of the instance %s of owner %s: %s", s.Name, s.Owner.Short(), counted(s.Replicas, "replica")))
			is = is[1:]
		case len(is) == 0 || was[0].ID < is[0].ID:
			if s := was[0]; now.Deleted(s.Owner, s.ID) {
				of(s, kindDeleted, fmt.Sprintf("heard that its owner deleted %s", s.Name))
			}
			was = was[1:]
		default:
			s := is[0]
			if was[0].Generation != s.Generation || was[0].Epoch != s.Epoch {
				if what := specChanges(was[0], s); what != "" {
					of(s, kindChanged, fmt.Sprintf("heard that %s changed %s: %s", changer(now, s), s.Name, what))
				}
			}
			for _, e := range secretChanges(last.Secrets(s.ID), now.Secrets(s.ID), s.Name) {
				of(s, e.Kind, e.Text)
			}
			was, is = was[1:], is[1:]
		}
	}
	for _, owner := range slices.SortedFunc(maps.Keys(after.owners), stmt.Key.Compare) {
		if _, known := before.owners[owner]; known {
			told = append(told, deviceChanges(owner, last.Devices(owner), now.Devices(owner))...)
		}
	}
	for i, e := range told {
		if i == maxWishes {
			c.keep(history.PastEvent{Kind: kindChanged, Text: fmt.Sprintf("heard of %d more changes by owners", len(told)-i)})
			return
		}
		c.keep(e)
	}
}

// changer names who signed the last change of an instance.
func changer(v wishView, s crdt.Spec) string {
	if s.ChangedBy.IsZero() || s.ChangedBy == s.Owner {
		return "its owner"
	}
	for _, d := range v.Devices(s.Owner) {
		if d.Key == s.ChangedBy && d.Name != "" {
			return "its owner's device " + d.Name
		}
	}
	return "the delegate " + s.ChangedBy.Short()
}

// specChanges says what differs between two specs of an instance; empty: nothing of which
// people would want to read.
func specChanges(was, is crdt.Spec) string {
	var out []string
	changed := func(differs bool, text string, args ...any) {
		if differs {
			out = append(out, fmt.Sprintf(text, args...))
		}
	}
	changed(was.Replicas != is.Replicas, "%s (was %d)", counted(is.Replicas, "replica"), was.Replicas)
	changed(was.Phase != is.Phase && is.Phase == crdt.PhaseStopped, "it is to stop")
	changed(was.Phase != is.Phase && is.Phase != crdt.PhaseStopped, "it is to run")
	changed(was.Pack != is.Pack, "another pack")
	changed(was.Restart < is.Restart, "its replicas restart")
	changed(was.Recreate < is.Recreate, "its replicas are made anew")
	changed(was.VCPU != is.VCPU, "%s (was %d)", counted(is.VCPU, "vCPU"), was.VCPU)
	changed(was.MemoryBytes != is.MemoryBytes, "%s of memory (was %s)", config.Size(is.MemoryBytes), config.Size(was.MemoryBytes))
	changed(was.DiskBytes != is.DiskBytes, "%s of disk (was %s)", config.Size(is.DiskBytes), config.Size(was.DiskBytes))
	changed(!maps.Equal(was.Env, is.Env), "its environment")
	changed(!slices.Equal(was.SSHKeys, is.SSHKeys), "its SSH keys")
	changed(!slices.Equal(was.Expose, is.Expose), "its ports")
	changed(!maps.Equal(was.Labels, is.Labels) || was.Region != is.Region || !slices.Equal(was.Operators, is.Operators), "the nodes that may run it")
	changed(was.Partition != is.Partition, "its partition contract")
	changed(!slices.Equal(was.Voters, is.Voters), "its voters")
	changed(!slices.Equal(was.Delegates, is.Delegates), "its delegates")
	return strings.Join(out, ", ")
}

// secretChanges are the events, kind and text alone, of the secrets of an instance.
func secretChanges(was, is []crdt.Secret, name string) (out []history.PastEvent) {
	find := func(list []crdt.Secret, name string) *crdt.Secret {
		if i := slices.IndexFunc(list, func(s crdt.Secret) bool { return s.Name == name }); i >= 0 {
			return &list[i]
		}
		return nil
	}
	for _, s := range is {
		switch before := find(was, s.Name); {
		case before == nil:
			out = append(out, history.PastEvent{Kind: kindSecretSet, Text: fmt.Sprintf("heard that the owner of %s gave it the secret %s", name, s.Name)})
		case before.Sum != s.Sum: // else it was encrypted to other nodes
			out = append(out, history.PastEvent{Kind: kindSecretSet, Text: fmt.Sprintf("heard that the owner of %s changed its secret %s", name, s.Name)})
		}
	}
	for _, s := range was {
		if find(is, s.Name) == nil {
			out = append(out, history.PastEvent{Kind: kindSecretRemoved, Text: fmt.Sprintf("heard that the owner of %s removed its secret %s", name, s.Name)})
		}
	}
	return out
}

// deviceChanges are the events of an owner's devices.
func deviceChanges(owner stmt.Key, was, is []crdt.Device) (out []history.PastEvent) {
	missing := func(from, in []crdt.Device, kind, text string) {
		for _, d := range from {
			if !slices.ContainsFunc(in, func(o crdt.Device) bool { return o.Key == d.Key }) && !d.Node {
				name := d.Key.Short()
				if d.Name != "" {
					name = d.Name + " (" + name + ")"
				}
				out = append(out, history.PastEvent{Kind: kind, Operator: true, Text: fmt.Sprintf("heard that owner %s "+text, owner.Short(), name)})
			}
		}
	}
	missing(is, was, kindDeviceIn, "added the device %s")
	missing(was, is, kindDeviceOut, "removed the device %s: it may change nothing any more")
	return out
}

// inviteState lists the network's invites.
type inviteState interface{ Invites() []crdt.InviteState }

// revoked are the invites by which nobody joins any more.
func revoked(s inviteState) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, i := range s.Invites() {
		if i.Ended || len(i.Stopped) > 0 {
			out[i.Invite] = true
		}
	}
	return out
}

// ticketsOut tells which tickets were revoked.
func (c *chronicle) ticketsOut(last, now map[stmt.Key]bool) {
	for _, k := range slices.SortedFunc(maps.Keys(now), stmt.Key.Compare) {
		if !last[k] {
			c.keep(history.PastEvent{Kind: kindTicketOut, Operator: true, Text: fmt.Sprintf("heard that the ticket %s was revoked: nobody joins by it any more", k.Short())})
		}
	}
}

// bounded tells which owners want more than their quotas allow.
func (c *chronicle) bounded(last, now map[stmt.Key]plan.Overrun) {
	for _, k := range slices.SortedFunc(maps.Keys(now), stmt.Key.Compare) {
		if o := now[k]; o.Over > last[k].Over {
			c.keep(history.PastEvent{Kind: kindOverQuota, Operator: true, Text: fmt.Sprintf("heard that %d of %s of owner %s may not run: %s", o.Over, counted(o.All, "replica"), k.Short(), o.Why)})
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(last), stmt.Key.Compare) {
		if now[k].Over == 0 {
			c.keep(history.PastEvent{Kind: kindInQuota, Operator: true, Text: fmt.Sprintf("heard that owner %s is within its quota again", k.Short())})
		}
	}
}

// overruns are the owners of a view that are over their quotas.
func overruns(v *crdt.View, self stmt.Key) map[stmt.Key]plan.Overrun {
	out := map[stmt.Key]plan.Overrun{}
	for _, o := range plan.WorldOf(v, self, nil).Overruns() {
		out[o.Owner] = o
	}
	return out
}

// overrunsEvery is how often quotas are looked at: that takes all instances of the network.
const overrunsEvery = 10 * time.Second

// boundsSeen keeps what overruns and revoked gave: most looks find nothing new.
type boundsSeen struct {
	version    uint64
	at         time.Duration // of over, since boot
	over       map[stmt.Key]plan.Overrun
	admissions stmt.ID
	tickets    map[stmt.Key]bool
}

func (b *boundsSeen) of(v *crdt.View, self stmt.Key, s inviteState) (over map[stmt.Key]plan.Overrun, tickets map[stmt.Key]bool) {
	if now := boottime.Now(); b.over == nil || b.version != v.Version() && now-b.at >= overrunsEvery {
		b.version, b.at, b.over = v.Version(), now, overruns(v, self)
	}
	if b.tickets == nil || b.admissions != v.Admissions() {
		b.admissions, b.tickets = v.Admissions(), revoked(s)
	}
	return b.over, b.tickets
}

var _ wishView = (*crdt.View)(nil)
