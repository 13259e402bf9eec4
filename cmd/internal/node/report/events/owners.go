package events

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// Kinds of events about changes by owners.
const (
	kindChanged        = "instance-changed"
	kindVouchWithdrawn = "vouch-withdrawn"
	kindSecretSet      = "secret-set"
	kindSecretRemoved  = "secret-removed"
	kindDeviceAdded    = "device-added"
	kindDeviceRemoved  = "device-removed"
	kindTicketRevoked  = "ticket-revoked"
	kindOverQuota      = "over-quota"
	kindWithinQuota    = "within-quota"
)

// MaxSpecEvents limits the changes by owners that one observation records. In a large network they
// would otherwise fill the history.
const MaxSpecEvents = 20

// WholeInstance is the slot of events that are not about a single replica.
const WholeInstance = -1

// specView is the part of a view that Recorder reads to follow specs and node records.
type specView interface {
	Version() uint64
	Nodes() []crdt.Node
	Instances() []appspec.Spec // sorted by ID
	Secrets(id string) []crdt.Secret
	Deleted(owner stmt.Key, id string) bool
	Devices(owner stmt.Key) []crdt.Device
}

// recordSpecChanges records what owners changed between two observations. The instances of a
// removed owner get no events, because the removal has its own.
func (c *Recorder) recordSpecChanges(before, after observation) {
	last, now := before.specs, after.specs
	if last == nil || now == nil || last.Version() == now.Version() {
		return
	}
	// form events merges equal texts from different nodes, so they must not depend on the node.
	var events []history.PastEvent
	addEvent := func(s appspec.Spec, kind, text string) {
		events = append(events, history.PastEvent{Kind: kind, Instance: s.ID, Name: s.Name, Owner: s.Owner, Slot: WholeInstance, Text: text})
	}
	was, is := last.Instances(), now.Instances()
	for len(was)+len(is) > 0 {
		switch {
		case len(was) == 0 || len(is) > 0 && is[0].ID < was[0].ID:
			s := is[0]
			addEvent(s, history.KindInstanceCreated,
				fmt.Sprintf("learned of the new instance %s of owner %s: %s", s.Name, s.Owner.Short(), phrase.Count(s.Replicas, "replica")))
			is = is[1:]
		case len(is) == 0 || was[0].ID < is[0].ID:
			if s := was[0]; now.Deleted(s.Owner, s.ID) {
				events = append(events, describeDeletion(s))
			}
			was = was[1:]
		default:
			s := is[0]
			if was[0].Generation != s.Generation || was[0].Epoch != s.Epoch {
				if what := specChanges(was[0], s); what != "" {
					addEvent(s, kindChanged, fmt.Sprintf("learned that %s changed %s: %s", changeAuthor(now, s), s.Name, what))
				}
			}
			if s.Expired && !was[0].Expired {
				addEvent(s, kindExpired, fmt.Sprintf("saw the lifetime of %s end; it stops, and keeps its disks", s.Name))
			}
			for _, v := range withdrawnVouches(&was[0], &s) {
				by := "the owner"
				if v.by != s.Owner {
					by = "the key " + v.by.Short()
				}
				addEvent(s, kindVouchWithdrawn, fmt.Sprintf("learned that %s withdrew the vouch for %s, which may no longer run %s", by, c.NodeName(v.node), s.Name))
			}
			for _, e := range secretChanges(last.Secrets(s.ID), now.Secrets(s.ID), s.Name) {
				addEvent(s, e.Kind, e.Text)
			}
			was, is = was[1:], is[1:]
		}
	}
	for _, owner := range slices.SortedFunc(maps.Keys(after.owners), stmt.Key.Compare) {
		if _, known := before.owners[owner]; known {
			events = append(events, deviceChanges(owner, last.Devices(owner), now.Devices(owner))...)
		}
	}
	unnamed := 0
	for i, e := range events {
		if i < MaxSpecEvents || !e.Fence.IsZero() || e.Turns != (history.Turns{}) { // a successor may need them
			c.Record(e)
		} else {
			unnamed++
		}
	}
	if unnamed > 0 {
		c.Record(history.PastEvent{Kind: kindChanged, Text: fmt.Sprintf("learned of %d more changes by owners", unnamed)})
	}
}

func describeDeletion(s appspec.Spec) history.PastEvent {
	return history.PastEvent{
		Kind: history.KindInstanceDeleted, Instance: s.ID, Name: s.Name, Owner: s.Owner, Slot: WholeInstance,
		Text:  "learned that the owner deleted " + s.Name,
		Hosts: s.Operators, Fence: s.Fence, HadPassword: s.Labels[sitepass.Label] != "", Turns: history.Turns(s.Turns),
	}
}

// FollowProtected records the deletions of the instances that had a fence, or a changed protection, at its last call. A
// node records no other changes that it has missed, but it may be the only one that knows of that protection. Call it
// with the stored state, before Watch.
func (c *Recorder) FollowProtected(now *crdt.View) {
	for _, s := range c.protected {
		if now.Deleted(s.Owner, s.ID) {
			c.Record(describeDeletion(s))
		}
	}
	c.protected = lists.Filter(now.Instances(), func(s appspec.Spec) bool { return !s.Fence.IsZero() || s.Turns != appspec.Turns{} })
}

type withdrawal struct{ by, node stmt.Key }

// withdrawnVouches returns the withdrawals that have cost an instance a host between two of its specs.
func withdrawnVouches(was, is *appspec.Spec) (out []withdrawal) {
	if len(is.Operators) == 0 {
		return nil
	}
	for _, list := range is.Vouches {
		at := slices.IndexFunc(was.Vouches, func(old appspec.Vouches) bool { return old.By == list.By })
		if at < 0 || was.Vouches[at].Sum == list.Sum {
			continue
		}
		for _, v := range list.List {
			if old, had := was.Vouches[at].For(v.Node); v.Withdrawn && had && !old.Withdrawn && !is.Names(v.Node, stmt.Key{}) {
				out = append(out, withdrawal{list.By, v.Node})
			}
		}
	}
	return out
}

// changeAuthor describes who signed the last change of an instance.
func changeAuthor(v specView, s appspec.Spec) string {
	if s.ChangedBy.IsZero() || s.ChangedBy == s.Owner {
		return "the owner"
	}
	for _, d := range v.Devices(s.Owner) {
		if d.Key == s.ChangedBy && d.Name != "" {
			return "the owner's device " + d.Name
		}
	}
	return "the delegate " + s.ChangedBy.Short()
}

// specChanges describes the differences between two specs that matter to people, or returns "".
func specChanges(was, is appspec.Spec) string {
	var out []string
	changed := func(differs bool, text string, args ...any) {
		if differs {
			out = append(out, fmt.Sprintf(text, args...))
		}
	}
	changed(was.Replicas != is.Replicas, "%s (was %d)", phrase.Count(is.Replicas, "replica"), was.Replicas)
	changed(was.Phase != is.Phase && is.Phase == appspec.PhaseStopped, "stop requested")
	changed(was.Phase != is.Phase && is.Phase != appspec.PhaseStopped, "start requested")
	changed(was.Pack != is.Pack, "new pack")
	changed(was.Restart < is.Restart, "restart requested")
	changed(was.Recreate < is.Recreate, "new replicas requested")
	changed(was.VCPU != is.VCPU, "%s (was %d)", phrase.Count(is.VCPU, "vCPU"), was.VCPU)
	changed(was.MemoryBytes != is.MemoryBytes, "%s of memory (was %s)", config.Size(is.MemoryBytes), config.Size(was.MemoryBytes))
	changed(was.DiskBytes != is.DiskBytes, "%s of disk (was %s)", config.Size(is.DiskBytes), config.Size(was.DiskBytes))
	changed(!maps.Equal(was.Env, is.Env), "its environment")
	changed(!slices.Equal(was.Networks, is.Networks), "its networks")
	changed(was.Private != is.Private, "whether it is private")
	changed(!slices.Equal(was.SSHKeys, is.SSHKeys), "its SSH keys")
	changed(!slices.Equal(was.Expose, is.Expose), "its ports")
	for _, slot := range slices.Sorted(maps.Keys(is.Restores)) {
		changed(was.Restores[slot].ID != is.Restores[slot].ID, "restore of replica %d requested", slot)
	}
	changed(len(was.HeldFor) > 0 && len(is.HeldFor) == 0, "its app may start")
	hasOtherCopies := was.Replicate != is.Replicate || was.Copies != is.Copies
	changed(hasOtherCopies, "REPLICATE %s", storerun.Replication{Mode: cmp.Or(is.Replicate, appspec.ReplicateOff), Copies: is.Copies})
	for _, slot := range slices.Sorted(maps.Keys(is.Moves)) {
		changed(was.Moves[slot] != is.Moves[slot], "move of replica %d requested", slot)
	}
	for _, slot := range slices.Sorted(maps.Keys(is.Takeovers)) {
		order := is.Takeovers[slot]
		changed(was.Takeovers[slot].Floor < order.Floor, "replica %d no longer waits for the nodes that have its data", slot)
		changed(was.Takeovers[slot].Era != order.Era && order.Floor == 0, "takeover of replica %d ordered", slot)
		changed(was.Takeovers[slot].After != 0 && order.After == 0, "the order to take replica %d over has ended", slot)
	}
	changed(!slices.Equal(reach.CurrentDomains(was.Domains), reach.CurrentDomains(is.Domains)), "its domains")
	changed(was.Fence != is.Fence, "its fence (%.200s)", cmp.Or(is.Fence.String(), "none"))
	changed(was.Sleep != is.Sleep, "its sleep (%s)", is.Sleep)
	changed(!was.Paused && is.Paused, "it is paused")
	changed(was.Paused && !is.Paused, "it is no longer paused")
	changed(was.Backups != is.Backups, "its schedule of backups")
	changed(!maps.EqualFunc(was.Jobs, is.Jobs, appspec.Job.Equal) || was.JobsPaused != is.JobsPaused, "its scheduled jobs")
	was.Labels, is.Labels = maps.Clone(was.Labels), maps.Clone(is.Labels)
	// The end of a restore removes the first of these labels. The others follow REPLICATE, the jobs, the fence and the release.
	for _, label := range []string{nodelabel.Restores, nodelabel.Copies, nodelabel.Jobs, fence.Label, place.ProtocolLabel} {
		delete(was.Labels, label)
		delete(is.Labels, label)
	}
	changed(!maps.Equal(was.Labels, is.Labels) || was.Region != is.Region || !slices.Equal(was.Operators, is.Operators), "the nodes that may run it")
	changed(was.Partition != is.Partition, "its partition contract")
	changed(!slices.Equal(was.Voters, is.Voters), "its voters")
	changed(!slices.Equal(was.Delegates, is.Delegates), "its delegates")
	return strings.Join(out, ", ")
}

// secretChanges returns the events for an instance's secrets, with only Kind and Text set.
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
			out = append(out, history.PastEvent{Kind: kindSecretSet, Text: fmt.Sprintf("learned that the owner of %s added the secret %s", name, s.Name)})
		case before.Sum != s.Sum: // an equal sum means that it was only re-encrypted
			out = append(out, history.PastEvent{Kind: kindSecretSet, Text: fmt.Sprintf("learned that the owner of %s changed the secret %s", name, s.Name)})
		}
	}
	for _, s := range was {
		if find(is, s.Name) == nil {
			out = append(out, history.PastEvent{Kind: kindSecretRemoved, Text: fmt.Sprintf("learned that the owner of %s removed the secret %s", name, s.Name)})
		}
	}
	return out
}

// deviceChanges returns the events for an owner's added and removed devices.
func deviceChanges(owner stmt.Key, was, is []crdt.Device) (out []history.PastEvent) {
	missing := func(from, in []crdt.Device, kind, text string) {
		for _, d := range from {
			if !slices.ContainsFunc(in, func(o crdt.Device) bool { return o.Key == d.Key }) && !d.Node {
				name := d.Key.Short()
				if d.Name != "" {
					name = d.Name + " (" + name + ")"
				}
				out = append(out, history.PastEvent{Kind: kind, OperatorOnly: true, Text: fmt.Sprintf("learned that owner %s "+text, owner.Short(), name)})
			}
		}
	}
	missing(is, was, kindDeviceAdded, "added the device %s")
	missing(was, is, kindDeviceRemoved, "removed the device %s, which can no longer make changes")
	return out
}

func (c *Recorder) recordRevokedTickets(last, now map[stmt.Key]bool) {
	for _, k := range slices.SortedFunc(maps.Keys(now), stmt.Key.Compare) {
		if !last[k] {
			c.Record(history.PastEvent{
				Kind: kindTicketRevoked, OperatorOnly: true, Text: fmt.Sprintf("learned that the ticket %s was revoked: nobody can join with it any more", k.Short()),
			})
		}
	}
}

// recordQuotaOverruns records owners that exceed their quotas by more than before, or no longer do.
func (c *Recorder) recordQuotaOverruns(last, now map[stmt.Key]world.Overrun) {
	for _, k := range slices.SortedFunc(maps.Keys(now), stmt.Key.Compare) {
		if o := now[k]; o.Over > last[k].Over {
			c.Record(history.PastEvent{
				Kind: kindOverQuota, OperatorOnly: true,
				Text: fmt.Sprintf("learned that %d of %s of owner %s may not run: %s", o.Over, phrase.Count(o.All, "replica"), k.Short(), o.Why),
			})
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(last), stmt.Key.Compare) {
		if now[k].Over == 0 {
			c.Record(history.PastEvent{Kind: kindWithinQuota, OperatorOnly: true, Text: fmt.Sprintf("learned that owner %s is within its quota again", k.Short())})
		}
	}
}

func quotaOverruns(v *crdt.View, self stmt.Key) map[stmt.Key]world.Overrun {
	out := map[stmt.Key]world.Overrun{}
	for _, o := range world.Of(v, self, nil).Overruns() {
		out[o.Owner] = o
	}
	return out
}

// recordOwnerChanges records owners that joined, left, or got a different quota.
func (c *Recorder) recordOwnerChanges(last, now map[stmt.Key]string) {
	all := maps.Clone(last)
	maps.Copy(all, now)
	for _, k := range slices.SortedFunc(maps.Keys(all), stmt.Key.Compare) {
		was, before := last[k]
		is, after := now[k]
		e := history.PastEvent{OperatorOnly: true}
		switch {
		case before && !after:
			e.Kind, e.Text = kindOwnerLeft, fmt.Sprintf("learned that owner %s was removed from the network: its instances stop", k.Short())
		case after && !before:
			e.Kind, e.Text = kindOwnerJoined, fmt.Sprintf("learned that owner %s was admitted to the network", k.Short())
		case was != is:
			e.Kind, e.Text = kindQuota, fmt.Sprintf("learned that the quota of owner %s changed: %s (was %s)", k.Short(), is, was)
		default:
			continue
		}
		c.Record(e)
	}
}

// ownerQuotas returns the owners of a network, with their quotas as text.
func ownerQuotas(v *crdt.View) map[stmt.Key]string {
	out := map[stmt.Key]string{}
	for _, k := range v.Members() {
		if !v.IsMember(k, stmt.RoleOwner) {
			continue
		}
		out[k] = "none"
		if q, bounded := v.Quota(k); bounded {
			out[k] = quotaText(q)
		}
	}
	return out
}

func quotaText(q stmt.Quota) string {
	var words []string
	for _, w := range []struct {
		n    int
		what string
	}{{q.Instances, "instance"}, {q.Replicas, "replica"}, {q.CPUs, "CPU"}} {
		if w.n > 0 {
			words = append(words, phrase.Count(w.n, w.what))
		}
	}
	if q.Memory > 0 {
		words = append(words, config.Size(q.Memory).String()+" of memory")
	}
	if q.Disk > 0 {
		words = append(words, config.Size(q.Disk).String()+" of disk")
	}
	return strings.Join(words, ", ")
}
