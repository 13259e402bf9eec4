package client

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// The lock is a setting of a pack, and the guest enforces it. The client knows of it only to refuse early, and to give
// hints that work. It treats a pack that it cannot read as not locked.

// WhatALockForbids completes a sentence about a locked instance.
const WhatALockForbids = "no exec, SSH, forwarding, tasks or logs, not even for its owner"

// LearnLock remembers whether a pack of an instance is locked.
func (c *Client) LearnLock(ctx context.Context, s appspec.Spec, pack string, root *rootnode.Root) {
	_, isTask := appinfo.TaskOf(s.Env, s.Labels)
	if s.IsConfidential() && root != nil {
		c.remember(ctx, s.Owner, s.ID, !isTask && c.IsOwn(s.Owner), func(r *grant.Record) { r.LearnLock(pack, IsLocked(root)) })
	}
}

// LearnLocks reads the granted packs of one of the caller's instances that this machine has not shipped.
func (c *Client) LearnLocks(ctx context.Context, s appspec.Spec) {
	if _, isTask := appinfo.TaskOf(s.Env, s.Labels); !s.IsConfidential() || isTask || c.cfg.Store == nil || !c.IsOwn(s.Owner) {
		return
	}
	r := c.recordOf(s)
	for _, pack := range grantedPacks(s) {
		if !slices.Contains(r.Packs, pack) || slices.Contains(r.Locked, pack) || slices.Contains(r.Unlocked, pack) {
			continue
		}
		if _, tried := c.readLocks.LoadOrStore([2]string{s.ID, pack}, true); tried {
			continue
		}
		err := c.WithStore(ctx, func(st *store.Store) error {
			c.LearnLock(ctx, s, pack, c.FindRoot(ctx, st, pack))
			return nil
		})
		if err != nil {
			c.cfg.Logger.Debug("cannot tell whether a pack is locked", "pack", pack, "err", err)
		}
	}
}

// recordOf returns what this machine knows about a confidential instance, or the zero value.
func (c *Client) recordOf(s appspec.Spec) grant.Record {
	if !s.IsConfidential() {
		return grant.Record{}
	}
	r, _ := c.memory.Get(s.Owner, s.ID) // LoadSpecs has reported a damaged one
	return r
}

func grantedPacks(s appspec.Spec) []string {
	if s.HasFallback() && s.Fallback.Pack != s.Pack {
		return []string{s.Pack, s.Fallback.Pack}
	}
	return []string{s.Pack}
}

// RunsLocked reports whether all replicas run a locked pack. Without any, the pack of s counts.
func (c *Client) RunsLocked(s appspec.Spec, replicas []api.Replica) bool {
	running := slices.DeleteFunc(grantedPacks(s), func(pack string) bool {
		return !slices.ContainsFunc(replicas, func(r api.Replica) bool { return r.Pack == pack && r.Live != "dead" })
	})
	if len(running) == 0 {
		running = []string{s.Pack}
	}
	return len(appinfo.MissingFrom(running, c.recordOf(s).Locked)) == 0
}

// RefuseLocked fails if the releases that an instance runs are known to shut the owner out.
func (c *Client) RefuseLocked(ctx context.Context, id string) error {
	spec, err := c.VerifiedSpec(ctx, id)
	if err != nil || !spec.IsConfidential() {
		return err
	}
	c.LearnLocks(ctx, spec)
	var i api.Instance
	if packs := grantedPacks(spec); len(packs) == 2 && len(appinfo.MissingFrom(packs, c.recordOf(spec).Locked)) == 1 {
		if i, err = c.API().Instance(ctx, id); err != nil {
			return err
		}
	}
	if !c.RunsLocked(spec, i.Replicas) {
		return nil
	}
	return LockedError(spec.Name)
}

// LockedError refuses access to the inside of a locked instance.
func LockedError(name string) error {
	return explainProblem(api.Problemf(api.ExitNotAllowed, "%s is locked: nobody can reach its inside, not even its owner", name)).
		Hint("to get in, ship a release with CONFIDENTIAL in place of CONFIDENTIAL locked; {form verify} then shows that to everybody")
}

// LacksLog reports whether the owner can read no output of an instance's latest release, because of a lock.
func (c *Client) LacksLog(i api.Instance) bool {
	s := c.KnownSpec(i.ID)
	return slices.Contains(c.recordOf(s).Locked, s.Pack) || c.RunsLocked(s, i.Replicas)
}

// LogHint tells the owner how to see why an app fails.
func (c *Client) LogHint(i api.Instance) advice.Text {
	if c.HasKeyAtHand() && !c.IsOwn(i.Owner) {
		return advice.Textf("only its owner can see its output")
	}
	if c.LacksLog(i) {
		return advice.Textf("a locked guest shows no output; to see it, ship the same app under another --name, with --confidential=on")
	}
	return advice.Textf("to see its output: {form logs %s}", i.Name)
}

// NoteLock tells that a change begins or ends a lock.
func NoteLock(ctx context.Context, name string, was, is bool) {
	switch {
	case is && !was:
		progress.Warn(ctx, KindConfidential, "this release locks %s: it has %s", name, WhatALockForbids)
	case was && !is:
		progress.Warn(ctx, KindConfidential, "this release unlocks %s: its owner can reach its inside, and {form verify} shows that to everybody\n"+
			"hint: to lock it, ship with --confidential=locked", name)
	}
}

// NoteNewPack is NoteLock for a change that has been signed without a ship.
func (c *Client) NoteNewPack(ctx context.Context, before appspec.Spec) {
	if after := c.KnownSpec(before.ID); before.IsConfidential() && after.Pack != before.Pack {
		c.LearnLocks(ctx, after)
		NoteLock(ctx, after.Name, c.RunsLocked(before, nil), c.RunsLocked(after, nil))
	}
}

// IsLocked reports whether a pack shuts its owner out. root may be nil.
func IsLocked(root *rootnode.Root) bool {
	return root != nil && root.Run.Confidential == storerun.ConfidentialLocked
}
