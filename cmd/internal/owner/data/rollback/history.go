package rollback

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// HistoryEntry is one pack in an instance's history.
type HistoryEntry struct {
	Pack    string   `json:"pack"`
	Running bool     `json:"running"`
	Name    string   `json:"name"`
	Message string   `json:"message"`
	Author  stmt.Key `json:"author"`
	Image   string   `json:"image,omitempty"` // the container image or Dockerfile that the pack was made from
	// Others lists the commits on this pack that the instance does not run.
	Others []HistoryEntry `json:"others,omitempty"`

	parent string // "" if there is none or it is unknown
}

// History is the past of an instance's pack.
type History struct {
	Commits []HistoryEntry // the current pack and its parents, newest first
	// Steps are the packs that ToPack can return to, newest first.
	Steps []Step
}

// ReadHistory follows the parents of an instance's pack, as far as the store or the nodes have them.
func ReadHistory(ctx context.Context, c *client.Client, i api.Instance) (h History, err error) {
	h.Commits = []HistoryEntry{}
	err = c.WithStore(ctx, func(s *store.Store) error {
		for at := appinfo.ServingPack(i); at != "" && len(h.Commits) < packs.MaxHistory; {
			st, err := readHistoryEntry(ctx, c, s, at)
			if err != nil {
				return err
			}
			st.Running = len(h.Commits) == 0
			h.Commits, at = append(h.Commits, st), st.parent
		}
		disks, err := c.SurveyDisks(ctx, i, true, client.BriefSurveyTimeout) // on all nodes, as ToPack counts
		if err != nil {
			return err
		}
		if h.Steps, err = listRollbackSteps(ctx, c, i, c.KnownSpec(i.ID), disks.Disks); err != nil {
			return err
		}
		return addOtherCommits(ctx, c, s, i, disks, h.Commits)
	})
	return h, err
}

// readHistoryEntry describes a pack. For an unavailable pack, the entry has only the CID.
func readHistoryEntry(ctx context.Context, c *client.Client, s *store.Store, pack string) (HistoryEntry, error) {
	st := HistoryEntry{Pack: pack}
	id, err := cid.Decode(pack)
	if err != nil {
		return st, fmt.Errorf("pack %s: %w", pack, err)
	}
	root, err := s.Pack(ctx, id)
	if errors.Is(err, store.ErrNotFound) { // made on another device
		var holders api.Holders
		if holders, err = c.API().Holders(ctx, pack); err == nil && len(holders.Nodes) > 0 {
			root = c.FindRoot(ctx, s, pack)
		}
	}
	if err != nil {
		return st, fmt.Errorf("pack %s: %w", pack, err)
	}
	if root != nil {
		st.Name, st.Message, st.Image = root.Name, root.Message, root.Run.Image
		copy(st.Author[:], root.Author)
		if root.Parent != nil {
			st.parent = root.Parent.String()
		}
	}
	return st, ctx.Err()
}

// addOtherCommits fills in Others of each entry, from the local store and the replicas' disks.
func addOtherCommits(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, disks client.DiskSurvey, steps []HistoryEntry) error {
	local, err := s.List(ctx)
	if err != nil {
		return err
	}
	var packs []string
	packer.SortNewestFirst(local)
	for _, p := range local {
		if p.Kind == "pack" {
			packs = append(packs, p.CID.String())
		}
	}
	for _, d := range formerDisks(disks.Disks, i.Pack) {
		if !slices.Contains(packs, d.Pack) {
			packs = append(packs, d.Pack)
		}
	}
	index := func(pack string) int {
		return slices.IndexFunc(steps, func(st HistoryEntry) bool { return st.Pack == pack })
	}
	for _, pack := range packs {
		if index(pack) >= 0 {
			continue
		}
		other, err := readHistoryEntry(ctx, c, s, pack)
		if err != nil {
			return err
		}
		if n := index(other.parent); n >= 0 {
			steps[n].Others = append(steps[n].Others, other)
		}
	}
	return nil
}

// commitAncestors returns a pack's chain of parents, newest first, as far as s has them.
func commitAncestors(ctx context.Context, s *store.Store, pack string) (out []string) {
	id, err := cid.Decode(pack)
	for err == nil && len(out) < packs.MaxHistory {
		var root *rootnode.Root
		if root, err = s.Pack(ctx, id); err != nil || root.Parent == nil {
			break
		}
		id = *root.Parent
		out = append(out, id.String())
	}
	return out
}

// formerReleases returns the formerDisks that ToPack counts. It omits the disks of
// undone releases, and of commits that descend from the current pack.
func formerReleases(ctx context.Context, s *store.Store, all []client.NodeDisk, present string) []client.NodeDisk {
	all = slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return d.Undone })
	return slices.DeleteFunc(formerDisks(all, present), func(d client.NodeDisk) bool {
		return slices.Contains(commitAncestors(ctx, s, d.Pack), present)
	})
}

// formerDisks returns one set-aside disk for each earlier pack, newest first. It omits disks of the
// current pack.
func formerDisks(all []client.NodeDisk, present string) []client.NodeDisk {
	aside := slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return d.State != api.DiskAside || d.Pack == "" || d.Pack == present })
	slices.SortStableFunc(aside, func(x, y client.NodeDisk) int { return -appinfo.CompareTimes(x.Since, y.Since) })
	var out []client.NodeDisk
	for _, d := range aside {
		if !slices.ContainsFunc(out, func(o client.NodeDisk) bool { return o.Pack == d.Pack }) {
			out = append(out, d)
		}
	}
	return out
}
