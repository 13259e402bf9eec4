package main

import (
	"context"
	"errors"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/node/replicas/packaccess"
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
	planworld "github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
)

// privateStore is a reconcile.Content that runs a private pack only for its owners.
type privateStore struct {
	*store.Store
	*packaccess.Rules
}

var _ reconcile.PackAccess = privateStore{}

// MayBePrivate implements store.Privacy. The store opens before the rules of access.
func (d *formd) MayBePrivate(pack cid.Cid) bool { return d.packAccess.MayBePrivate(pack) }

// mayGetBlock implements p2p.Config.MayGet.
func (d *formd) mayGetBlock(p peer.ID, block cid.Cid) bool {
	return d.packAccess.MayGet(context.Background(), askerOf(d.admission.CallerOf(p)), block)
}

// mayDescribe implements p2p.Config.MayDescribe.
func (d *formd) mayDescribe(ctx context.Context, p peer.ID, root cid.Cid) bool {
	return d.packAccess.AwaitRight(ctx, askerOf(d.admission.CallerOf(p)), root)
}

// maySeePack implements api.Config.MaySeePack.
func (d *formd) maySeePack(ctx context.Context, pack string) bool {
	id, err := cid.Decode(pack)
	c := api.CallerOf(ctx)
	return err == nil && (c.Local || d.packAccess.MayGet(ctx, askerOf(c), id))
}

func askerOf(c api.Caller) packaccess.Asker {
	asker := packaccess.Asker{Owner: c.Owner, Device: c.Device}
	if c.Node {
		asker.Node, _ = stmt.ParseKey(c.Peer) // a member's ID has a key
	}
	return asker
}

// openPackAccess needs the store and the state.
func (d *formd) openPackAccess() (err error) {
	d.packAccess, err = packaccess.Open(packaccess.Config{
		Path: d.dataPath("private-packs.json"), Store: d.store, View: d.state.View, RemovedDevice: d.state.RemovedDevice,
		World: func(v *crdt.View) planworld.World { return d.rec.WorldOf(v) },
	})
	if last, hasRun := d.state.View().Node(d.id.NodeKey()); err == nil && hasRun && place.ProtocolIn(last.Labels) == 0 {
		return d.packAccess.AdoptUsers(context.Background())
	}
	return err
}

// packsForLater lists the packs that owners may still need: those of checkpoints, those that wait for a host, and those
// of recorded releases while a fifth of the host's disk is free.
func (d *formd) packsForLater() ([]string, error) {
	packs, err := d.vms.CheckpointPacks()
	var fs unix.Statfs_t
	statErr := unix.Statfs(d.cfg.Data, &fs)
	hasRoom := fs.Bavail >= (fs.Blocks-fs.Bfree+fs.Bavail)/5 // also after an error
	view := d.state.View()
	packs = append(packs, release.AwaitedPacks(view, d.id.NodeKey(), hasRoom)...)
	if hasRoom {
		packs = append(packs, release.PacksToKeep(view, d.id.NodeKey(), time.Now())...)
	}
	return packs, errors.Join(err, statErr)
}

// fetcher connects the store to the network. It embeds the node, because the store also looks for
// optional methods that store.Fetcher does not list.
type fetcher struct{ *p2p.Node }

// Without ID, a node cannot distinguish its own share of a fetch from the shares of other nodes.
var _ interface {
	store.Fetcher
	ID() peer.ID
	Peers() []peer.ID
} = fetcher{}

// Broke reports a peer that sent other blocks than it was asked for.
func (f fetcher) Broke(p peer.ID, err error) { f.Node.Broke(p, p2p.Blocks, err) }
