package exchange

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/boxo/blockstore"
	blocks "github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/ipfs/go-datastore"
	dssync "github.com/ipfs/go-datastore/sync"
	"github.com/libp2p/go-libp2p/core/peer"
)

func TestGetBlockAsksAgainAfterAnUnansweredWant(t *testing.T) {
	block := blocks.NewBlock([]byte("a root"))
	holder := &testPeer{host: newHost(t), blocks: blockstore.NewBlockstore(dssync.MutexWrap(datastore.NewMapDatastore()))}
	check(t, holder.blocks.Put(t.Context(), block))
	var wants atomic.Int32
	e, err := New(Config{Host: holder.host, Network: testNetwork, Blocks: holder.blocks, MayGet: func(peer.ID, cid.Cid) bool { return wants.Add(1) > 1 }})
	check(t, err)
	run(t, e)
	asker := newPeer(t)
	connectTo(t, asker, holder)

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second) // less than a session waits
	defer cancel()
	got, err := asker.GetBlock(ctx, []peer.ID{e.ID()}, block.Cid())
	if err != nil || got.Cid() != block.Cid() {
		t.Fatalf("after %d wants: %v, %v", wants.Load(), got, err)
	}
}

func TestGetBlockEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := newPeer(t).GetBlock(ctx, nil, blocks.NewBlock([]byte("nowhere")).Cid()); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a block that nobody has: %v", err)
	}
}
