package restore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// shutdownWait is a little longer than a VM may take to shut down.
const shutdownWait = 130 * time.Second

// deletionGrace is how long the nodes may take to hear of a deletion.
const deletionGrace = 2 * time.Second

// deletedVolumes are the volumes of a deleted instance, with their node.
type deletedVolumes struct {
	node stmt.Key
	api.LeftVolumes
	mayBeOlder bool // than the last holder's; set by keepBestCopies
	hadFence   bool // its guest's network was limited
}

func (v deletedVolumes) instanceID() string { return v.ID[:max(strings.LastIndexByte(v.ID, '-'), 0)] }

// belongTo reports whether h names the instance that had these volumes.
func (v deletedVolumes) belongTo(h client.Ref) bool {
	return (v.Name == h.Name || v.instanceID() == h.Name) && (h.Slot < 0 || v.Slot == h.Slot)
}

func (v deletedVolumes) isOnlyDisk() bool { return v.Bytes == 0 && v.DiskBytes > 0 }

// findDeleted finds the volumes of the last deleted instance that h names: those of replica 0,
// unless h names another. It settles for other volumes of that name only when every node has
// answered, and no VM can still be shutting down. It takes a copy that may be older than the last
// holder's volumes only with acceptLoss. The other volumes of that name follow in the result.
func findDeleted(ctx context.Context, c *client.Client, h client.Ref, records []crdt.Record, acceptLoss bool) ([]deletedVolumes, error) {
	step := progress.Start(ctx, client.KindRestore, "looking for the data of "+h.Name)
	defer step.Done()
	last, recorded, err := lastEventOfDeleted(ctx, c, h.Name)
	if err != nil {
		return nil, err
	}
	// The history may lack a brief or very recent instance. Only one without a record can be later than the first record.
	hasRecord := slices.ContainsFunc(records, func(r crdt.Record) bool { return r.Spec.ID == last.Instance })
	if len(records) > 0 && (last.Time.Before(records[0].Time) || hasRecord) && !recorded[records[0].Spec.ID] {
		last = history.PastEvent{Instance: records[0].Spec.ID, Time: records[0].Time}
	}
	var all, named []deletedVolumes
	var silent []string
	var wanted bool // whether named[0] is what the user means
	explain := sync.OnceFunc(func() {
		step.State(fmt.Sprintf("the data of %s is not found yet; waiting up to %s, in case its VM is still shutting down", h.Name, shutdownWait))
	})
	// Right after the deletion, the VM may still be shutting down. No event tells when it has.
	err = c.Watch(ctx, "", func(w *client.Waiting) (done bool, err error) {
		if all, silent, err = surveyDeleted(ctx, c); err != nil {
			return false, err
		}
		w.CheckAgainAt(time.Now().Add(checkpoints.ConfirmPause))
		named = slices.DeleteFunc(slices.Clone(all), func(v deletedVolumes) bool { return !v.belongTo(h) })
		id := last.Instance
		// The history lacks an instance that came and went between two observations of the node.
		// Newer volumes than those of the last recorded instance prove that.
		isLast := func(v deletedVolumes) bool { return v.instanceID() == last.Instance }
		if len(named) > 0 && !recorded[named[0].instanceID()] && (id == "" || slices.ContainsFunc(named, isLast)) {
			id = named[0].instanceID()
		}
		slices.SortStableFunc(named, func(x, y deletedVolumes) int { return x.rank(id) - y.rank(id) })
		named = keepBestCopies(named)
		// Of an instance without volumes, only the replicas that have written something leave anything.
		mayLackFirst := len(named) > 0 && named[0].isOnlyDisk() && (len(silent) == 0 || acceptLoss)
		wanted = len(named) > 0 && (named[0].Slot == max(h.Slot, 0) || mayLackFirst) && named[0].instanceID() == id
		if last.Instance == "" && id != h.Name && len(silent) > 0 {
			wanted = false // without a history, only the silent nodes know whether there was a later instance
		}
		longAgo := last.Instance != "" && time.Since(last.Time) > shutdownWait
		if len(named) == 0 && (last.Instance == "" || longAgo) {
			if stops, err := isShuttingDown(ctx, c, h, all); err != nil || !stops {
				return w.Passed(w.Begun, deletionGrace), err
			}
		}
		// Better volumes than an older copy may appear once the holder's VM has shut down.
		if done = wanted && (!named[0].mayBeOlder || longAgo) || longAgo && len(silent) > 0 || w.Passed(w.Begun, shutdownWait); !done {
			explain()
		}
		return done, nil
	})
	switch {
	case err != nil:
		return nil, err
	case !wanted && len(silent) > 0:
		e := usererr.Errorf(api.ExitUnreachable, "the data of %s may be on a node that does not answer: %s",
			h.Name, strings.Join(silent[:min(len(silent), 10)], ", ")).
			Hint("start that node, and try again")
		for _, v := range named {
			e.Hint("%s", v.offer())
		}
		if len(named) > 0 && named[0].isOnlyDisk() && named[0].instanceID() == last.Instance {
			e.Hint("to restore the other replicas: {form restore --deleted %s --accept-loss}", cmp.Or(h.Text, h.Name))
		}
		return nil, e
	case len(named) == 0:
		return nil, noVolumesError(ctx, c, h, all)
	}
	v := named[0]
	if v.Pack == "" {
		return nil, usererr.Errorf(api.ExitFailed, "the pack of %s is unknown", h.Name)
	}
	if err := acceptOlderCopy(ctx, c, h, v, silent, acceptLoss); err != nil {
		return nil, err
	}
	if v.Since != nil {
		progress.Note(ctx, client.KindRestore, "using the data of %s, deleted at %s; for another instance of this name, pass its ID and --name",
			v.ID, v.Since.Format(time.RFC3339))
	}
	return named, nil
}

// isShuttingDown reports whether a VM still uses volumes that h names. left are the volumes that are free.
func isShuttingDown(ctx context.Context, c *client.Client, h client.Ref, left []deletedVolumes) (bool, error) {
	all, _, err := surveyVolumes(ctx, c, (*api.Client).DeletedVolumes)
	return slices.ContainsFunc(all, func(v deletedVolumes) bool {
		return v.belongTo(h) && !slices.ContainsFunc(left, func(o deletedVolumes) bool { return o.ID == v.ID && o.node == v.node })
	}), err
}

// keepBestCopies leaves one entry in the place of each replica's copies: its last holder's volumes, or
// else the furthest copy. A former holder that has missed its successor is no standby, so only its
// epoch gives it away.
func keepBestCopies(list []deletedVolumes) (out []deletedVolumes) {
	for _, v := range list {
		same := slices.DeleteFunc(slices.Clone(list), func(o deletedVolumes) bool { return o.ID != v.ID })
		furthest := slices.MaxFunc(same, func(a, b deletedVolumes) int {
			return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Write, b.Write))
		})
		isLatest := func(o deletedVolumes) bool {
			return !o.Standby && !slices.ContainsFunc(same, func(x deletedVolumes) bool { return x.Origin == o.Origin && x.Epoch > o.Epoch })
		}
		if isLatest(v) {
			out = append(out, v)
		} else if v.node == furthest.node && !slices.ContainsFunc(same, isLatest) {
			v.mayBeOlder = true
			out = append(out, v)
		}
	}
	return out
}

func acceptOlderCopy(ctx context.Context, c *client.Client, h client.Ref, v deletedVolumes, silent []string, acceptLoss bool) error {
	// A holder that was down during a takeover and the deletion takes its volumes for the latest.
	if !v.mayBeOlder && (v.Origin == 0 || len(silent) == 0) {
		return nil
	}
	text := fmt.Sprintf("only a standby's copy of %s/%d was found, on %s, and it may lack the last writes", v.Name, v.Slot, c.NodeName(ctx, v.node))
	later := "the holder's data"
	if !v.mayBeOlder {
		later = "a later copy"
		text = fmt.Sprintf("the data of %s/%d on %s is out of date if another node took the replica over", v.Name, v.Slot, c.NodeName(ctx, v.node))
	}
	if acceptLoss {
		progress.Warn(ctx, client.KindRestore, "%s", text)
		return nil
	}
	e := usererr.Errorf(api.ExitFailed, "%s; nothing was changed", text)
	if len(silent) > 0 {
		e = usererr.Errorf(api.ExitUnreachable, "%s; %s may be on a node that does not answer: %s", text, later, strings.Join(silent[:min(len(silent), 10)], ", ")).
			Hint("start that node, and try again")
	}
	return e.Hint("to use the copy: {form restore --deleted %s --accept-loss}", cmp.Or(h.Text, h.Name))
}

// rank puts the replicas of one instance first, in the order of their slots.
func (v deletedVolumes) rank(instance string) int {
	if v.instanceID() == instance {
		return v.Slot
	}
	return appspec.MaxReplicas
}

// offer describes the volumes, with the command that restores them.
func (v deletedVolumes) offer() advice.Text {
	return advice.Textf("to restore replica %d of the instance deleted at %s (%s): {form restore --deleted %s/%[1]d --name %[5]s-old}",
		v.Slot, phrase.Time(v.Since), phrase.Bytes(v.Used), v.instanceID(), v.Name)
}

func noVolumesError(ctx context.Context, c *client.Client, h client.Ref, all []deletedVolumes) error {
	e := usererr.Errorf(api.ExitNotFound, "no reachable node has data of a deleted instance %s", h.Name)
	var others []string
	for _, v := range all[:min(len(all), 10)] {
		others = append(others, fmt.Sprintf("%s/%d on %s", v.Name, v.Slot, c.NodeName(ctx, v.node)))
	}
	if len(others) > 0 {
		e.Hint("the nodes have data of these deleted instances: %s", strings.Join(others, ", "))
	}
	return e.Hint("if you have a backup, pass its file to {form restore} instead")
}

// lastEventOfDeleted returns the latest event of the user's last deleted instance with this name or
// ID, and the IDs of all such instances that have events. Every node records the events of all
// instances. last is zero if this node has none.
func lastEventOfDeleted(ctx context.Context, c *client.Client, name string) (last history.PastEvent, recorded map[string]bool, err error) {
	author, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return last, nil, err
	}
	alive, recorded := map[string]bool{}, map[string]bool{}
	for _, s := range author.Instances() {
		alive[s.ID] = true
	}
	err = c.API().History(ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
		// A replica may report its end long after the deletion, so only events of the whole instance count.
		if e.Owner != author.Owner() || e.Slot >= 0 || alive[e.Instance] || e.Name != name && e.Instance != name {
			return nil
		}
		// A node records the changes of one second in any order, so a deletion may follow the
		// creation of the next instance of that name.
		const deleted = history.KindInstanceDeleted
		recorded[e.Instance] = true
		if e.Kind != deleted || last.Kind == deleted || e.Instance == last.Instance || e.Time.Sub(last.Time) > time.Second {
			last = e
		}
		return nil
	})
	return last, recorded, err
}

// surveyDeleted asks the nodes for volumes of the user's deleted instances, newest first. silent
// names the nodes that did not answer. It is an error if no node answers.
func surveyDeleted(ctx context.Context, c *client.Client) (all []deletedVolumes, silent []string, err error) {
	return surveyVolumes(ctx, c, (*api.Client).LeftVolumes)
}

func surveyVolumes(
	ctx context.Context, c *client.Client, list func(*api.Client, context.Context) ([]api.LeftVolumes, error),
) (all []deletedVolumes, silent []string, err error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, nil, err
	}
	ask, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	lists, errs := make([][]api.LeftVolumes, len(nodes)), make([]error, len(nodes))
	var g errgroup.Group
	g.SetLimit(16)
	for i, n := range nodes {
		g.Go(func() error {
			var node *api.Client
			if n.Live != "alive" {
				errs[i] = fmt.Errorf("it is %s", n.Live)
			} else if node, errs[i] = c.APIOf(ask, n.Key); errs[i] == nil {
				lists[i], errs[i] = list(node, ask)
			}
			return nil
		})
	}
	if err := cmp.Or(g.Wait(), ctx.Err()); err != nil {
		return nil, nil, err
	}
	for i, n := range nodes {
		if errs[i] != nil {
			silent = append(silent, fmt.Sprintf("%s (%v)", c.NodeName(ctx, n.Key), errs[i]))
		}
		for _, v := range lists[i] {
			hadFence := slices.Contains(v.Secrets, fence.OlderHold)
			v.Secrets = slices.DeleteFunc(v.Secrets, func(name string) bool { return name == fence.OlderHold })
			all = append(all, deletedVolumes{node: n.Key, LeftVolumes: v, hadFence: hadFence})
		}
	}
	if len(silent) > 0 && len(silent) == len(nodes) {
		return nil, nil, usererr.Errorf(api.ExitUnreachable, "no node lists the data of deleted instances: %s", silent[0]).
			Hint("check the nodes with {form node ls}, and try again")
	}
	slices.SortFunc(all, func(x, y deletedVolumes) int { return -appinfo.CompareTimes(x.Since, y.Since) })
	return all, silent, nil
}

// A node that returns after its replica was restored elsewhere still has the earlier volumes. Deleted gives
// them to a new instance, as if their instance had just been deleted.

// recordOfLiving returns the edit.LastRecord of the instance that h names, or a zero one if it does not exist.
func recordOfLiving(ctx context.Context, c *client.Client, h client.Ref) (crdt.Record, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return crdt.Record{}, err
	}
	for _, s := range au.Instances() {
		if s.ID == h.Name || s.Name == h.Name {
			if au, err = c.LoadAuthorFor(ctx, s.ID); err != nil {
				return crdt.Record{}, err
			}
			return edit.LastRecord(ctx, c, au, s.ID)
		}
	}
	return crdt.Record{}, nil
}

// findUnused returns the newest volumes that a replica of s has left behind. Their ID is "" if there are none, or if
// h also names a deleted instance.
func findUnused(ctx context.Context, c *client.Client, h client.Ref, s appspec.Spec) (found deletedVolumes, err error) {
	if deleted, _, err := surveyDeleted(ctx, c); err != nil || slices.ContainsFunc(deleted, func(v deletedVolumes) bool { return v.belongTo(h) }) {
		return found, err
	}
	i, err := c.API().Instance(ctx, s.ID)
	if err != nil {
		return found, err
	}
	survey, err := rollback.Disks(ctx, c, i)
	if err != nil {
		return found, err
	}
	for _, d := range survey.Disks {
		isReplaced := !slices.Contains(i.Spec.Restoring, d.Slot) && slices.ContainsFunc(survey.Disks, func(o client.NodeDisk) bool {
			return o.Slot == d.Slot && o.Node != d.Node && o.State == api.DiskVolumes && o.HasData
		})
		isLatest := found.ID == "" || appinfo.CompareTimes(d.Since, found.Since) > 0
		if d.State == api.DiskVolumesLeft && d.Bytes > 0 && isReplaced && (h.Slot < 0 || h.Slot == d.Slot) && isLatest {
			found = deletedVolumes{node: d.Node, ID: appspec.VMID(s.ID, d.Slot), Name: s.Name, Slot: d.Slot, Pack: s.Pack, Bytes: d.Bytes, Used: d.Used, Since: d.Since}
		}
	}
	if found.ID != "" {
		progress.Note(ctx, client.KindRestore, "using the volumes that %s/%d has left on %s; %[1]s itself does not change",
			s.Name, found.Slot, c.NodeName(ctx, found.node))
	}
	return found, nil
}
