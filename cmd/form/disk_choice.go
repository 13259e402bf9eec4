package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
	"github.com/formthefog/formation/store"
)

// diskChoice is which disk the replicas of an instance have after a ship.
type diskChoice struct {
	pack cid.Cid // to run: the present one, where the new one differs in its compression only
	name string  // of the disk
	says string  // before anything is signed; "": nothing
	mix  bool    // a disk with data comes under other files: see warnMixed
}

// apply has a spec name the disk. One that leads to it already is left alone: naming
// a disk is a change, and a change reboots the replicas.
func (d diskChoice) apply(s *crdt.Spec) {
	if plan.Incarnation(s, s.Pack) != d.name {
		s.NameDisk(d.name)
	}
}

func freshDisk() string { return strings.ToLower(rand.Text()[:10]) }

// chooseDisk compares what is to be shipped with what runs. The same files keep their
// disk; other files get an empty one, unless the user says otherwise.
func (a *app) chooseDisk(ctx context.Context, c *swarm.Conn, s *store.Store, id cid.Cid, root *store.Root, o shipOptions) (diskChoice, error) {
	choice := diskChoice{pack: id, name: freshDisk()}
	au, err := a.author(ctx, c)
	if err != nil {
		return choice, err
	}
	inst, err := existing(au.Instances(), o.id, o.nameOf(root))
	if err != nil || inst == "" {
		return choice, err
	}
	all := au.Instances()
	old := all[slices.IndexFunc(all, func(s crdt.Spec) bool { return s.ID == inst })]
	present := plan.Incarnation(&old, old.Pack)
	files := sameFiles
	if old.Pack != id.String() {
		before := a.findRoot(ctx, c, s, old.Pack)
		if files, err = a.compareRoots(ctx, c, s, old.Pack, before, id, root); err != nil {
			return choice, err
		}
		if before != nil {
			a.warnLostSettings(old.Name, before, root, o)
		}
	}
	keep := !o.newDisk && (o.keepDisk || files != otherFiles)
	if files == samePack {
		choice.pack = cid.MustParse(old.Pack)
	}
	if keep && old.DiskBytes <= root.Run.HostDisk() && (old.Pack == id.String() || files == samePack) {
		choice.name = present
		return choice, nil
	}
	i, err := c.API().Instance(ctx, inst)
	if err != nil {
		return choice, err
	}
	disks, err := a.surveyDisks(ctx, c, i, false, surveyTime)
	if err != nil {
		return choice, err
	}
	if !disks.hasData() {
		return choice, nil // there is nothing to keep
	}
	if choice.pack.String() != old.Pack {
		a.warnOldNodes(disks)
	}
	if !keep {
		choice.says = replacedDisk(old.Name, !o.newDisk, old.Pack != choice.pack.String())
		if old.Labels[plan.VolumesLabel] == plan.VolumesKept {
			choice.says = "the volumes of " + old.Name + " stay; " + choice.says
		}
		return choice, nil
	}
	choice.name, choice.mix = present, files == otherFiles || files == unknownFiles
	if files == unknownFiles && !o.keepDisk {
		choice.says = fmt.Sprintf("the pack that %s runs is nowhere to be found, so its files cannot be compared: the disk is kept; for an empty one: --new-disk", old.Name)
	}
	return choice, refuseSmaller(old, root.Run.DiskBytes, disks)
}

// warnOldNodes: what form says of disks does not hold for nodes of older versions.
func (a *app) warnOldNodes(s survey) {
	for _, n := range s.old {
		a.p.Warn("node %s runs an older version of formd, which deletes a replica's data with each new pack or disk\nhint: upgrade formd there first", a.node(n))
	}
}

// sayRecreated tells how to get the disks back that an update without a pack replaces.
func (a *app) sayRecreated(ctx context.Context, c *swarm.Conn, i api.Instance) error {
	disks, err := a.surveyDisks(ctx, c, i, false, glanceTime)
	if err != nil {
		return err
	}
	a.warnOldNodes(disks)
	if disks.hasData() && len(disks.old) == 0 {
		a.p.Note("%s", replacedDisk(i.Name, false, false))
	}
	return nil
}

// replacedDisk is what the owner reads before another disk is wanted: because the pack
// has other files, or with another pack, or neither.
func replacedDisk(name string, files, otherPack bool) string {
	what, back, keep := "the disk of "+name+" is", "it back", ""
	if files {
		what, keep = name+" has other files, so its disk is", "; to keep it next time: --keep-disk"
	}
	if otherPack {
		back = "it back together with the present pack"
	}
	return fmt.Sprintf("%s replaced by an empty one; to get %s: form manage disk restore %s%s", what, back, name, keep)
}

// refuseSmaller: a disk that is kept cannot shrink.
func refuseSmaller(old crdt.Spec, want uint64, disks survey) error {
	size, used := disks.largest()
	size = max(size, old.DiskBytes-min(old.DiskBytes, disks.volumes()))
	if want >= size {
		return nil
	}
	inUse := ""
	if used > 0 {
		inUse = fmt.Sprintf(", %s of it in use", cli.Bytes(used))
	}
	return cli.Errorf(api.ExitUsage, "the disk of %s has %s%s, and cannot shrink to %s", old.Name, cli.Bytes(size), inUse, cli.Bytes(want)).
		Hint("keep its size in the Formfile: DISK %s", formfileSize(size)).
		Hint("or with a flag: --disk %s", formfileSize(size)).
		Hint("or begin with an empty disk, and keep the present one for a week: --new-disk")
}

// formfileSize is a size as DISK takes it.
func formfileSize(n uint64) string {
	if n%(1<<30) == 0 {
		return fmt.Sprintf("%dG", n>>30)
	}
	return fmt.Sprintf("%dM", (n+1<<20-1)>>20)
}

// How the files of two packs compare.
const (
	otherFiles = iota
	unknownFiles
	sameFiles
	samePack // all else is the same too, but for compression and author
)

// comparePacks compares the pack that an instance runs, or ran, with the one that it is
// to run.
func (a *app) comparePacks(ctx context.Context, c *swarm.Conn, s *store.Store, present string, next cid.Cid, root *store.Root) (int, error) {
	return a.compareRoots(ctx, c, s, present, a.findRoot(ctx, c, s, present), next, root)
}

// compareRoots is comparePacks with the root of the present pack, which is nil if unknown.
func (a *app) compareRoots(ctx context.Context, c *swarm.Conn, s *store.Store, present string, old *store.Root, next cid.Cid, root *store.Root) (int, error) {
	id, err := cid.Decode(present)
	if err != nil || old == nil {
		return unknownFiles, ctx.Err()
	}
	isImage := root.Run.Image != ""
	if !store.SameFiles(old.Layers, root.Layers) || isImage != (old.Run.Image != "") {
		return otherFiles, nil
	}
	if isImage && old.Base != root.Base {
		return sameFiles, nil // the base only lends its kernel and tools
	}
	if old.Base != root.Base {
		_, base, err := a.readRoot(ctx, c, s, root.Base, next)
		if err != nil {
			return otherFiles, fmt.Errorf("base %s: %w", root.Base, err)
		}
		if base == nil {
			return otherFiles, fmt.Errorf("base %s is a pack", root.Base)
		}
		_, oldBase, err := a.readRoot(ctx, c, s, old.Base, id)
		if err != nil || oldBase == nil {
			return unknownFiles, ctx.Err()
		}
		if !base.SameFiles(oldBase) {
			return otherFiles, nil
		}
	}
	x, y := *old, *root
	for _, r := range []*store.Root{&x, &y} {
		r.Base, r.Layers, r.Author = cid.Undef, nil, nil
	}
	if !reflect.DeepEqual(x, y) {
		return sameFiles, nil
	}
	// A pack that nobody has any more is better replaced by its twin.
	holders, err := c.API().Holders(ctx, present)
	if err != nil {
		return sameFiles, err
	}
	if len(holders.Nodes) == 0 {
		return sameFiles, nil
	}
	return samePack, nil
}

// rootTime is how long the swarm has for one small block.
const rootTime = 10 * time.Second

// readRoot reads the root node of a pack, or of its base, here or from nodes that have
// the pack.
func (a *app) readRoot(ctx context.Context, c *swarm.Conn, s *store.Store, id, of cid.Cid) (*store.Root, *store.Base, error) {
	if pack, err := s.Pack(ctx, id); err == nil {
		return pack, nil, nil
	} else if base, err := s.Base(ctx, id); err == nil {
		return nil, base, nil
	} else if !errors.Is(err, store.ErrNotFound) {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, rootTime)
	defer cancel()
	node, entry, err := c.Peer(ctx)
	if err != nil {
		return nil, nil, err
	}
	holders, err := c.API().Holders(ctx, of.String())
	if err != nil {
		return nil, nil, err
	}
	from := []peer.ID{entry}
	var mu sync.Mutex
	var g sync.WaitGroup
	dial, hangUp := context.WithTimeout(ctx, rootTime/2) // nodes that are gone must not take all the time
	defer hangUp()
	for _, k := range holders.Nodes[:min(len(holders.Nodes), maxSources)] {
		g.Go(func() {
			if c.Reach(dial, k) == nil { // else another may have it
				mu.Lock()
				defer mu.Unlock()
				from = append(from, peer.ID(k.PeerID()))
			}
		})
	}
	g.Wait()
	session, err := node.Session(ctx, from)
	if err != nil {
		return nil, nil, err
	}
	block, err := session.GetBlock(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	return store.ReadRoot(id, block.RawData())
}

// noteReplicas tells whoever named no number that each replica has its own data.
func (a *app) noteReplicas(asked bool, n int) {
	if !asked && n > 1 {
		a.p.Note("%d replicas, each with a disk of its own; an app that keeps data wants REPLICAS 1", n)
	}
}
