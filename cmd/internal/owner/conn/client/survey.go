package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// NoteSilentNodes names the nodes whose disks are missing from a survey.
func (c *Client) NoteSilentNodes(ctx context.Context, s DiskSurvey) {
	for _, n := range s.Silent {
		progress.Warn(ctx, KindSilent, "node %s does not answer; it may have more disks", c.NodeName(ctx, n))
	}
	for _, n := range s.Down {
		progress.Warn(ctx, KindSilent, "node %s is down; it has run a replica, and may have more disks", c.NodeName(ctx, n))
	}
}

// ErrUnchanged marks an error that has come before any change, even if a node did not answer.
var ErrUnchanged = errors.New("nothing was changed")

// RequireHostsAnswered fails if a survey lacks a present or former host of an instance. Call it before
// reporting that something does not exist. missing names that thing, such as "a disk of web".
func (c *Client) RequireHostsAnswered(ctx context.Context, i api.Instance, s DiskSurvey, missing string) error {
	if len(s.Silent)+len(s.Down) == 0 {
		return nil
	}
	leftAt, err := c.listDepartures(ctx, i.ID)
	if err != nil {
		return err
	}
	var names []string
	for _, n := range slices.Concat(s.Silent, s.Down) {
		if !leftAt[n].IsZero() || slices.Contains(appinfo.PresentHosts(i), n) {
			names = append(names, c.NodeName(ctx, n))
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return usererr.Errorf(api.ExitUnreachable, "%s may be on a node that does not answer: %s; %w", missing, strings.Join(names, ", "), ErrUnchanged).
		Hint("start that node, and try again")
}

const (
	// SurveyTimeout limits the wait for nodes to list their disks. BriefSurveyTimeout applies when
	// the disks are only a part of a command's output.
	SurveyTimeout      = 15 * time.Second
	BriefSurveyTimeout = 3 * time.Second
	// MaxSurveyNodes limits the nodes asked. Nodes that run a replica are always asked.
	MaxSurveyNodes = 64
)

// NodeDisk is a disk and the node that has it.
type NodeDisk struct {
	Node stmt.Key `json:"node"`
	api.Disk
}

// DiskSurvey is what the nodes report about an instance's disks.
type DiskSurvey struct {
	Disks  []NodeDisk
	Silent []stmt.Key // did not answer
	Down   []stmt.Key // former hosts that were not asked; only a survey of all nodes has them
	Idle   []int      // slots that no node runs now, such as those over a quota, and that have data waiting for them
}

// SurveyDisks asks the nodes that run a replica for their disks. With everywhere, or if no node
// runs one of the replicas, it also asks other live nodes, which may have run one before.
func (c *Client) SurveyDisks(ctx context.Context, i api.Instance, everywhere bool, limit time.Duration) (DiskSurvey, error) {
	var down []stmt.Key
	nodes := lists.Unique(lists.Map(i.Replicas, func(r api.Replica) stmt.Key { return r.Node }))
	isVacant := appinfo.CountClaimedSlots(i) < appinfo.CountWantedSlots(i)
	if everywhere || isVacant {
		all, err := c.API().Nodes(ctx)
		if err != nil {
			return DiskSurvey{}, err
		}
		for _, n := range all {
			switch {
			case slices.Contains(nodes, n.Key):
			case n.Live != "alive":
				down = append(down, n.Key)
			case len(nodes) < MaxSurveyNodes:
				nodes = append(nodes, n.Key)
			}
		}
	}
	var mu sync.Mutex
	var out DiskSurvey
	if len(down) > 0 {
		leftAt, err := c.listDepartures(ctx, i.ID)
		if err != nil {
			return out, err
		}
		out.Down = slices.DeleteFunc(down, func(k stmt.Key) bool { return leftAt[k].IsZero() })
	}
	ask, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(16)
	for _, n := range nodes {
		g.Go(func() error {
			list, err := c.DisksOn(ask, n, i.ID)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				out.Silent = append(out.Silent, n)
			}
			for _, d := range list {
				out.Disks = append(out.Disks, NodeDisk{Node: n, Disk: d})
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return out, err
	}
	slices.SortFunc(out.Disks, func(x, y NodeDisk) int {
		return cmp.Or(cmp.Compare(x.Slot, y.Slot), -cmp.Compare(x.State, y.State), -appinfo.CompareTimes(x.Since, y.Since), x.Node.Compare(y.Node))
	})
	if isVacant {
		out.Idle = findIdleSlots(i, out.Disks)
	}
	return out, ctx.Err()
}

func findIdleSlots(i api.Instance, disks []NodeDisk) (idle []int) {
	for slot := range i.Desired.Replicas {
		runs := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot })
		hasCopies := slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.Slot == slot && (!p.Holder.IsZero() || len(p.Copies) > 0) })
		hasDisks := slices.ContainsFunc(disks, func(d NodeDisk) bool { return d.Slot == slot && d.HasData && d.State != api.DiskCheckpoint })
		if !runs && (hasCopies || hasDisks) {
			idle = append(idle, slot)
		}
	}
	return idle
}

// DisksOn lists an instance's disks on one node.
func (c *Client) DisksOn(ctx context.Context, node stmt.Key, instance string) ([]api.Disk, error) {
	n, err := c.APIAboveFloor(ctx, node)
	if err != nil {
		return nil, err
	}
	return n.Disks(ctx, instance)
}

// HasData reports whether a replica may have data on its disk. It assumes so for a node that gave
// no answer.
func (s DiskSurvey) HasData() bool {
	return len(s.Silent)+len(s.Idle) > 0 || slices.ContainsFunc(s.Disks, func(d NodeDisk) bool {
		return d.State == api.DiskInUse && d.HasData
	})
}

// LargestDisk returns the largest size and the largest usage among the disks in use.
func (s DiskSurvey) LargestDisk() (size, used uint64) {
	for _, d := range s.Disks {
		if d.State == api.DiskInUse {
			size, used = max(size, d.Bytes), max(used, d.Used)
		}
	}
	return size, used
}

// LargestVolumeDisk returns the size of the largest disk with volumes, in bytes.
func (s DiskSurvey) LargestVolumeDisk() (size uint64) {
	for _, d := range s.Disks {
		if d.State == api.DiskVolumes {
			size = max(size, d.Bytes)
		}
	}
	return size
}

// IsUsable reports whether the disk's replica runs on the disk's node, or nowhere yet. Disks do not
// move between nodes.
func (d NodeDisk) IsUsable(i api.Instance) bool {
	runs := false
	for _, r := range i.Replicas {
		if r.Slot == d.Slot && r.Node == d.Node {
			return true
		}
		runs = runs || r.Slot == d.Slot
	}
	return !runs
}

// HasDisk reports whether a replica's own node has a disk of it, in use or set aside.
func HasDisk(all []NodeDisk, r api.Replica, name string) bool {
	return slices.ContainsFunc(all, func(d NodeDisk) bool {
		return d.Node == r.Node && d.Slot == r.Slot && d.Name == name && (d.State == api.DiskInUse || d.State == api.DiskAside)
	})
}

// MayAskNodes reports whether the caller can ask an instance's nodes about it without a password prompt.
func (c *Client) MayAskNodes(i api.Instance) bool {
	return !c.cfg.Keyless && (c.cfg.KeyNeedsPrompt == nil || !c.cfg.KeyNeedsPrompt()) && c.RequireOwner(i) == nil
}
