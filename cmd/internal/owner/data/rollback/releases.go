package rollback

import (
	"context"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// The values of Step.Disks.
const (
	DisksReturn = "return" // the replicas get the disks that ran with the pack
	DisksEmpty  = "empty"
	DisksStay   = "stay"
)

// Step is where ToPack leads with one value of Back.
type Step struct {
	Back     int        `json:"back"`
	Pack     string     `json:"pack"`
	Disks    string     `json:"disks"`
	RanUntil *time.Time `json:"ran_until"` // nil if no disk tells
	// IsFallback is true if the step gives up a release that is undone or on trial.
	IsFallback bool `json:"is_fallback"`
	// HasVolumes is true if each replica has a checkpoint from that release. VolumesAt is the time of the oldest of
	// these: the end of the release, unless a node could make no checkpoint then.
	HasVolumes bool       `json:"has_volumes"`
	VolumesAt  *time.Time `json:"volumes_at,omitempty"`
	// Replicas is their number afterwards, and LeftVolumes are the present volumes that Pack lacks. Only PlanToPack sets them.
	Replicas    int      `json:"replicas,omitempty"`
	LeftVolumes []string `json:"left_volumes,omitempty"`

	disk         client.NodeDisk // has no name if only the pack remains
	undoesCommit bool
}

func listRollbackSteps(ctx context.Context, c *client.Client, i api.Instance, spec appspec.Spec, disks []client.NodeDisk) (steps []Step, err error) {
	add := func(s Step, checkpoints map[int]client.NodeDisk) {
		s.Back, s.VolumesAt = len(steps)+1, oldestCheckpointTime(i, checkpoints)
		s.HasVolumes = s.VolumesAt != nil
		steps = append(steps, s)
	}
	present, inUse := i.Pack, spec
	if serving := edit.FindServingRelease(i, spec); serving.IsFallback { // the first step back is to the release that serves
		step := Step{Pack: serving.Spec.Pack, Disks: DisksReturn, IsFallback: true}
		if serving.HasDiskInUse(spec) {
			step.Disks = DisksStay
		}
		add(step, checkpointsBefore(disks, spec))
		present, inUse, disks = step.Pack, serving.Spec, withoutAsideDisks(disks, spec.Pack)
	}
	history, err := readOwnHistory(ctx, c, i)
	if err != nil {
		return nil, err
	}
	err = c.WithStore(ctx, func(s *store.Store) error {
		parents, former := commitAncestors(ctx, s, present), formerReleases(ctx, s, disks, present)
		kept := listReleasesOnDisk(ctx, c, s, history, inUse)
		former = append(slices.DeleteFunc(former, func(d client.NodeDisk) bool {
			return slices.ContainsFunc(kept, func(k client.NodeDisk) bool { return k.Pack == d.Pack })
		}), kept...)
		slices.SortStableFunc(former, func(x, y client.NodeDisk) int { return -appinfo.CompareTimes(x.Since, y.Since) })
		for _, pack := range parents[min(len(former), len(parents)):] {
			former = append(former, client.NodeDisk{Pack: pack})
		}
		for _, d := range former {
			step := Step{Pack: d.Pack, Disks: DisksEmpty, RanUntil: d.Since, disk: d, undoesCommit: slices.Contains(parents, d.Pack)}
			switch {
			case d.State == api.DiskInUse, step.undoesCommit && slices.ContainsFunc(i.Replicas, appinfo.HasWrittenData):
				step.Disks, step.disk.Name = DisksStay, release.DiskOf(inUse)
			case d.Name != "" && !step.undoesCommit: // a parent's disk has the changes to undo
				step.Disks = DisksReturn
			}
			add(step, latestCheckpoints(disks, d.Pack))
		}
		return ctx.Err()
	})
	return steps, err
}

// readOwnHistory returns no records to a key that may not read them.
func readOwnHistory(ctx context.Context, c *client.Client, i api.Instance) (release.History, error) {
	if c.RequireOwner(i) != nil {
		return nil, nil
	}
	st, err := edit.LoadState(ctx, c, i)
	if err == nil {
		err = edit.LoadHistory(ctx, c, st)
	}
	if err != nil {
		return nil, err
	}
	return st.History, nil
}

// listReleasesOnDisk describes the disk in use once for each earlier pack with other files that has served on it, newest
// first.
func listReleasesOnDisk(ctx context.Context, c *client.Client, s *store.Store, h release.History, inUse appspec.Spec) (out []client.NodeDisk) {
	later, name := inUse.Pack, release.DiskOf(inUse)
	for at := len(h) - 2; at >= h.First(); at-- {
		pack := h[at].Spec.Pack
		isListed := pack == inUse.Pack || slices.ContainsFunc(out, func(d client.NodeDisk) bool { return d.Pack == pack })
		if isListed || h.HasFailed(at) || release.DiskOf(h[at].Spec) != name || packs.HaveSameFiles(ctx, c, s, later, pack) {
			continue
		}
		later, out = pack, append(out, client.NodeDisk{Name: name, State: api.DiskInUse, Pack: pack, Since: &h[at+1].Time})
	}
	return out
}

func withoutAsideDisks(all []client.NodeDisk, pack string) []client.NodeDisk {
	return slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return d.State == api.DiskAside && d.Pack == pack })
}

// Release is a edit.ReleaseRecord with the details of its pack. A pack without a record has the Number 0.
type Release struct {
	edit.ReleaseRecord
	Summary  string `json:"summary"` // of Changes
	IsCommit bool   `json:"is_commit"`
	Message  string `json:"message"`
	Image    string `json:"image"`     // as in HistoryEntry
	IsStored bool   `json:"is_stored"` // this machine has the pack
	Back     int    `json:"back"`      // without a record: the PackRequest.Back that leads here, or 0
}

// Releases is edit.ListReleases, followed by the packs of the instance's History that have no record.
func Releases(ctx context.Context, c *client.Client, i api.Instance) (list []Release, err error) {
	records, err := edit.ListReleases(ctx, c, i)
	if err != nil {
		return nil, err
	}
	for _, r := range records {
		list = append(list, Release{ReleaseRecord: r, Summary: release.Summarize(r.Changes)})
	}
	h, err := ReadHistory(ctx, c, i)
	if err != nil {
		return nil, err
	}
	add := func(pack, state string, back int) {
		if !slices.ContainsFunc(list, func(o Release) bool { return o.Pack == pack }) {
			list = append(list, Release{Pack: pack, State: state, Changes: []release.Change{}, Back: back})
		}
	}
	for _, step := range h.Steps {
		add(step.Pack, edit.ReleaseEarlier, step.Back)
	}
	for _, commit := range h.Commits {
		for _, other := range commit.Others {
			add(other.Pack, edit.ReleaseKept, 0)
		}
	}
	return list, c.WithStore(ctx, func(s *store.Store) error {
		local, err := s.List(ctx)
		if err != nil {
			return err
		}
		entries := map[string]HistoryEntry{}
		for n := range list {
			r := &list[n]
			if _, isRead := entries[r.Pack]; !isRead {
				if entries[r.Pack], err = readHistoryEntry(ctx, c, s, r.Pack); err != nil {
					return err
				}
			}
			entry := entries[r.Pack]
			r.IsCommit, r.Message, r.Image = entry.parent != "", entry.Message, entry.Image
			r.IsStored = slices.ContainsFunc(local, func(p store.Info) bool { return p.CID.String() == r.Pack })
		}
		return nil
	})
}

// DiffPacks compares two packs, which may be only on nodes. It lists their files if this machine has both.
func DiffPacks(ctx context.Context, c *client.Client, from, to string) (d packer.Diff, err error) {
	err = c.WithStore(ctx, func(s *store.Store) error {
		var ids [2]cid.Cid
		var roots [2]*rootnode.Root
		hasBoth := true
		for n, pack := range []string{from, to} {
			if ids[n], err = cid.Decode(pack); err != nil {
				return usererr.Errorf(api.ExitUsage, "%.80q is not the CID of a pack", pack)
			}
			if roots[n] = c.FindRoot(ctx, s, pack); roots[n] == nil {
				return usererr.Errorf(api.ExitNotFound, "neither this machine nor a reachable node has the pack %s", pack).Hint("compare it on the machine that built it")
			}
			complete, err := s.Complete(ctx, ids[n])
			if err != nil {
				return err
			}
			hasBoth = hasBoth && complete
		}
		d = packer.DiffRoots(ids[0], ids[1], roots[0], roots[1])
		if hasBoth {
			d.Files, err = packer.DiffFiles(ctx, s, roots[0], roots[1])
		}
		return err
	})
	return d, err
}
