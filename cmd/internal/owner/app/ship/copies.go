package ship

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// defaultCopies returns the setting of an instance for which nobody has chosen one. Several replicas without volumes
// are a sign that none has data, and a sandbox ends with its node.
func defaultCopies(root *rootnode.Root, s appspec.Spec) storerun.Replication {
	if len(root.Run.Volumes) == 0 && (storesNothing(root) || s.Replicas > 1 || s.Labels[nodelabel.Tasks] != "") {
		return storerun.Replication{}
	}
	return storerun.Replication{Mode: storerun.ReplicateSync}
}

// beginsToStore reports whether a release adds the first volume, or ends EPHEMERAL.
func beginsToStore(ctx context.Context, c *client.Client, s *store.Store, p *Plan) bool {
	if len(p.Root.Run.Volumes) > 0 {
		return !appinfo.SpecHasVolumes(p.Before)
	}
	return endsStoringNothing(ctx, c, s, p)
}

func endsStoringNothing(ctx context.Context, c *client.Client, s *store.Store, p *Plan) bool {
	present := c.FindRoot(ctx, s, p.Before.Pack)
	return present != nil && storesNothing(present) && !storesNothing(p.Root)
}

func copiesOf(s appspec.Spec) storerun.Replication {
	return storerun.Replication{Mode: s.Replicate, Copies: s.Copies}
}

// setCopies writes a setting into a spec, with the label that it requires of a node.
func setCopies(s *appspec.Spec, r storerun.Replication) {
	if r.Mode == "" && s.Replicate == "" { // the spec may have a mode that this version cannot read
		return
	}
	s.Replicate, s.Copies = r.Mode, r.Copies
	edit := client.Edits{Drop: []string{nodelabel.Copies}}
	if r.IsOn() {
		edit.Set = map[string]string{nodelabel.Copies: nodelabel.CopiesKept}
	}
	s.Labels = edit.ApplyTo(s.Labels)
}

// withCountOf completes the value of a flag: another mode alone must not delete copies.
func withCountOf(flag, has storerun.Replication) storerun.Replication {
	if flag.IsOn() {
		flag.Copies = cmp.Or(flag.Copies, has.Copies)
	}
	return flag
}

// planCopies returns the setting that a ship signs. next is the spec after the rest of the ship, and
// now is the instance before it.
func planCopies(ctx context.Context, c *client.Client, s *store.Store, p *Plan, next appspec.Spec, now api.Instance) (storerun.Replication, error) {
	r, has, written := p.request, copiesOf(p.Before), p.Root.Run.Replicate
	wanted := written
	switch {
	case r.Replicate.Mode != "":
		wanted = withCountOf(r.Replicate, cmp.Or(copiesOf(next), written))
	case r.spec != nil:
		wanted = cmp.Or(copiesOf(*r.spec), written, defaultCopies(p.Root, next))
	case written.Mode == "" && has.Mode == "" && (p.IsNew() || !r.continuesHistory() && beginsToStore(ctx, c, s, p)):
		wanted = defaultCopies(p.Root, next)
	case r.continuesHistory() || written.Mode == "" || written == has:
		return has, nil
	case has.Mode != "" && !changesInstruction(ctx, c, s, p):
		progress.Note(ctx, client.KindCopies,
			"%s keeps --replicate %s, although its pack has REPLICATE %s\nhint: to follow the pack: {form update %[1]s --replicate %[4]s}",
			next.Name, flagValue(has), written, flagValue(written))
		return has, nil
	}
	return wanted, warnAboutCopies(ctx, c, next, now, wanted)
}

func flagValue(r storerun.Replication) string { return strings.ReplaceAll(r.String(), " ", ",") }

// changesInstruction reports whether the REPLICATE of a plan's pack is known to differ from that of
// the instance's present pack.
func changesInstruction(ctx context.Context, c *client.Client, s *store.Store, p *Plan) bool {
	present := c.FindRoot(ctx, s, p.Before.Pack)
	return present != nil && present.Run.Replicate != p.Root.Run.Replicate
}

// warnAboutCopies tells what the owner may not expect of a new setting.
func warnAboutCopies(ctx context.Context, c *client.Client, next appspec.Spec, now api.Instance, wanted storerun.Replication) error {
	if !wanted.IsOn() && now.HasCopies() {
		progress.Warn(ctx, client.KindCopies, "the standbys of %s delete their copies; its data then exists on one node only", next.Name)
	}
	if wanted.Mode != storerun.ReplicateStrict || wanted.Mode == now.Spec.Replicate {
		return nil
	}
	hosts, err := hosting.Load(ctx, c, next)
	if err != nil {
		return err
	}
	if len(eligibleNodes(hosts.Spec, hosts.Nodes)) < storerun.MinCopies {
		progress.Warn(ctx, client.KindCopies, "%s confirms no write until a second node keeps a copy, because its mode is strict\n"+
			"hint: add a node, or: {form update %[1]s --replicate sync}", next.Name)
	}
	return nil
}

// eligibleNodes returns the nodes that may run a spec, whether or not they keep copies.
func eligibleNodes(s appspec.Spec, nodes []api.Node) []api.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return hosting.WhyIneligible(s, n) != "" })
}

// farRoundTrip is the round trip from which a standby slows a database noticeably.
const farRoundTrip = 10 * time.Millisecond

// WarnOfStandbys tells what a change from the spec before means for an instance's copies. The change is already
// signed, so a failed check is no error.
func WarnOfStandbys(ctx context.Context, c *client.Client, id string, before, after appspec.Spec) {
	warnFarStandbys(ctx, c, id, before, after)
	grows := place.Room(after).Memory > place.Room(before).Memory || after.VCPU > before.VCPU || after.DiskBytes > before.DiskBytes
	if !before.HasCopies() || !after.HasCopies() || !grows {
		return
	}
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		c.Logger().Debug("cannot check the room on the standbys", "err", err)
	}
	if p, found := lists.Find(i.Protection, func(p api.Protection) bool { return p.LacksRoom }); found {
		loss := ""
		if after.DiskBytes > before.DiskBytes {
			loss = "; a copy that cannot grow gets no further writes"
		}
		progress.Warn(ctx, client.KindCopies, "no standby has room for %s at its new size, so it would stay down if %s died%s\n"+
			"hint: add a node with room for it; to see what each node lacks: {form explain %[1]s}", after.Name, c.NodeName(ctx, p.Holder), loss)
	}
}

// warnFarStandbys tells what a synchronous copy costs, if the change has asked for one, and every possible
// standby is far from the holder.
func warnFarStandbys(ctx context.Context, c *client.Client, id string, before, after appspec.Spec) {
	if after.Replicate == before.Replicate || after.Replicate != storerun.ReplicateSync && after.Replicate != storerun.ReplicateStrict {
		return
	}
	ask, cancel := context.WithTimeout(ctx, client.BriefSurveyTimeout)
	defer cancel()
	holder, trip, err := findNearestStandby(ask, c, id, after)
	if err != nil {
		c.Logger().Debug("cannot measure the way to the standbys", "err", err)
	} else if trip >= farRoundTrip {
		progress.Warn(ctx, client.KindCopies,
			"the nearest node that can keep a copy of %s is %s away from %s, so each fsync takes that much longer, and a database's commit about twice that\n"+
				"hint: to avoid the wait, and risk the last 5 s of writes: write REPLICATE async in its Formfile, or run: {form update %[1]s --replicate async}",
			after.Name, trip.Round(time.Millisecond), c.NodeName(ctx, holder))
	}
}

// findNearestStandby returns the node that runs an instance or is likely to, and that node's round trip
// to the nearest other one that can keep a copy. The round trip is 0 if it is unknown.
func findNearestStandby(ctx context.Context, c *client.Client, id string, spec appspec.Spec) (holder stmt.Key, trip time.Duration, err error) {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return holder, 0, err
	}
	spec.ID, spec.Owner = id, i.Owner
	hosts, err := hosting.Load(ctx, c, spec)
	if err != nil {
		return holder, 0, err
	}
	nodes := eligibleNodes(hosts.Spec, hosts.Nodes)
	at := slices.IndexFunc(nodes, func(n api.Node) bool {
		return len(i.Replicas) > 0 && n.Key == i.Replicas[0].Node || len(i.Replicas) == 0 && n.Self
	})
	if at < 0 || len(nodes) < storerun.MinCopies {
		return holder, 0, nil
	}
	holder, from := nodes[at].Key, c.API()
	if !nodes[at].Self {
		if from, err = c.APIOf(ctx, holder); err != nil {
			return holder, 0, err
		}
	}
	peers, err := from.Peers(ctx)
	return holder, shortestRoundTrip(peers, slices.Delete(nodes, at, at+1)), err
}

// shortestRoundTrip returns 0 unless every node is a peer with a measured round trip. A peer on the
// same machine is near, however slowly that machine has answered.
func shortestRoundTrip(peers []api.Peer, nodes []api.Node) time.Duration {
	var trips []time.Duration
	for _, n := range nodes {
		at := slices.IndexFunc(peers, func(p api.Peer) bool { return p.ID == n.Key.String() })
		if at < 0 || slices.ContainsFunc(peers[at].Addrs, client.IsLoopback) {
			return 0
		}
		trips = append(trips, time.Duration(peers[at].Latency*float64(time.Second)))
	}
	return slices.Min(trips)
}
