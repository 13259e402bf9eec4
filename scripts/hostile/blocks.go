package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"io"
	"math"
	"time"

	"github.com/ipfs/boxo/bitswap/message"
	pb "github.com/ipfs/boxo/bitswap/message/pb"
	blocks "github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/multiformats/go-multihash"

	"github.com/formthefog/formation/internal/wakeup"
)

// blockAttacks send hostile requests for blocks.
var blockAttacks = []attack{
	{name: "bulk-no-operation", reason: "blocks", offence: true, execute: repeatStream("bulk/1", bulkRequest(99, nil))},
	{name: "bulk-length", reason: "blocks", offence: true, execute: repeatStream("bulk/1", binary.BigEndian.AppendUint32([]byte{1}, math.MaxUint32))},
	{name: "bulk-no-cid", reason: "blocks", offence: true, execute: repeatStream("bulk/1", bulkRequest(1, nil))},
	{
		name: "bulk-many-leaves", reason: "blocks", offence: true,
		execute: repeatStream("bulk/1", bulkRequest(3, append(encodeCID(randomCID()), bytes.Repeat([]byte{0x7f}, 8)...))),
	},
	{name: "bulk-many-entries", reason: "blocks", offence: true, execute: repeatStream("bulk/1", bulkRequest(2, []byte{0xff, 0xff}))},
	{name: "bulk-identity", execute: bulkIdentity},
	{name: "bulk-trickle", reason: "rate", execute: leaveUnfinished("bulk/1", 64, []byte{1, 0}, time.Second)},
	{name: "bitswap-wants", reason: "blocks", offence: true, execute: repeatBitswap(manyWants)},
	{name: "bitswap-identity", reason: "blocks", execute: repeatBitswap(func(m message.BitSwapMessage) {
		m.AddEntry(identityCID(), 1, pb.Message_Wantlist_Block, true)
	})},
	{name: "bitswap-unasked", execute: repeatBitswap(func(m message.BitSwapMessage) {
		for i := range 8 {
			m.AddBlock(blocks.NewBlock(bytes.Repeat([]byte{byte(i)}, 128<<10)))
		}
	})},
}

func bulkRequest(op byte, payload []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{op}, uint32(len(payload))), payload...)
}

// encodeCID uses the format of the bulk stream.
func encodeCID(c cid.Cid) []byte { return append([]byte{byte(c.ByteLen())}, c.Bytes()...) }

func randomCID() cid.Cid { return cidOf(multihash.SHA2_256, randomBytes(32)) }

func identityCID() cid.Cid { return cidOf(multihash.IDENTITY, randomBytes(32)) }

func cidOf(kind uint64, data []byte) cid.Cid {
	h := must(multihash.Sum(data, kind, -1))
	return cid.NewCidV1(cid.Raw, h)
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	rand.Read(b) // never fails (crypto/rand)
	return b
}

// repeatStream opens streams of a protocol one after another, and sends first on each.
func repeatStream(name string, first []byte) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) (sent int) {
		for range offenceRepeats {
			s, err := l.beginStream(ctx, to, name, first)
			if err != nil {
				return sent
			}
			sent++
			// Wait for the end, because a node may accept only one stream of a peer at a time.
			for b := make([]byte, 4096); err == nil; {
				_, err = s.Read(b)
			}
		}
		return sent
	}
}

// bulkIdentity requests identity CIDs, which contain their data and which no node stores.
func bulkIdentity(ctx context.Context, l *attacker, _ int, to peer.ID) (sent int) {
	s, err := l.openStream(ctx, to, "bulk/1")
	if err != nil {
		return 0
	}
	for range 200 {
		if _, err := s.Write(bulkRequest(1, encodeCID(identityCID()))); err != nil {
			return sent
		}
		sent++
	}
	if s.CloseWrite() == nil {
		_, _ = io.Copy(io.Discard, s)
	}
	return sent
}

// leaveUnfinished opens more streams than one peer may have, and sends only the start of a request on
// each. It then waits, because meanwhile honest peers need streams.
func leaveUnfinished(name string, streams int, start []byte, wait time.Duration) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) (sent int) {
		for range streams {
			s, err := l.openStream(ctx, to, name)
			if err != nil {
				return sent
			}
			if _, err := s.Write(start); err == nil {
				sent++
			}
		}
		wakeup.Sleep(ctx, wait)
		return sent
	}
}

// repeatBitswap sends bitswap messages that fill builds.
func repeatBitswap(fill func(message.BitSwapMessage)) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) (sent int) {
		pid := protocol.ID("/formd/" + l.net.String() + "/ipfs/bitswap/1.2.0")
		for range offenceRepeats {
			s, err := l.openProtocol(ctx, to, pid)
			if err != nil {
				return sent
			}
			m := message.New(false)
			fill(m)
			if m.ToNetV1(s) != nil {
				return sent
			}
			sent++
			if s.CloseWrite() == nil {
				_, _ = io.Copy(io.Discard, s) // until the node has read it
			}
		}
		return sent
	}
}

func manyWants(m message.BitSwapMessage) {
	for range 5000 {
		m.AddEntry(randomCID(), 1, pb.Message_Wantlist_Block, true)
	}
}
