package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// answerAttacks send hostile answers to a node's requests.
var answerAttacks = []attack{
	{name: "ae-endless-wants", idle: true, reason: "protocol", execute: answerSessions(aeInflatedSummary, func(l *attacker, s network.Stream) {
		want := make([][]byte, 3000)
		for i := range want {
			want[i] = make([]byte, 16)
		}
		writeForever(s, aeFrame(map[string]any{"w": want, "m": true}))
	})},
	{name: "ae-endless-nothing", idle: true, reason: "protocol", execute: answerSessions(aeInflatedSummary, func(_ *attacker, s network.Stream) {
		writeForever(s, aeFrame(map[string]any{"m": true}))
	})},
	{name: "ae-forged-snapshot", idle: true, reason: "protocol", execute: answerSessions(aeInflatedSummary, func(l *attacker, s network.Stream) {
		var raws [][]byte
		for i := range 64 {
			raws = append(raws, corruptSignature(l.nodeRecord(1, i)))
		}
		writeForever(s, aeFrame(map[string]any{"r": raws, "m": true}))
	})},
	{name: "ae-silent", idle: true, execute: answerSessions(aeInflatedSummary, func(_ *attacker, s network.Stream) { _, _ = io.Copy(io.Discard, s) })},
	{name: "ae-trickle", idle: true, execute: answerSessions(nil, writeSlowly)},

	{name: "fetch-other-bytes", role: asClient, reason: "blocks", offence: true, execute: answerFetches(func(_ *attacker, s network.Stream) {
		b := randomBytes(200)
		_, _ = s.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...)) // the node disconnects at once
	})},
	{name: "fetch-length", role: asClient, reason: "blocks", offence: true, execute: answerFetches(func(_ *attacker, s network.Stream) {
		_, _ = s.Write([]byte{0xff, 0xff, 0xff, 0xff}) // as above
	})},
	{name: "fetch-nothing", role: asClient, idle: true, execute: answerFetches(func(_ *attacker, s network.Stream) {
		_, _ = s.Write(make([]byte, 4)) // as above
	})},
	{name: "fetch-trickle", role: asClient, idle: true, execute: answerFetches(writeSlowly)},
}

func aeFrame(fields map[string]any) []byte {
	b := must(stmt.Marshal(fields))
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...)
}

// aeInflatedSummary claims so many statements that the node asks for all of them.
var aeInflatedSummary = aeFrame(map[string]any{"n": math.MaxInt64, "h": make([]byte, 32)})

// writeForever repeats b until a write fails.
func writeForever(s network.Stream, b []byte) {
	for {
		if _, err := s.Write(b); err != nil {
			return
		}
	}
}

// writeSlowly writes five spaces a second until a write fails.
func writeSlowly(_ *attacker, s network.Stream) {
	for {
		if _, err := s.Write([]byte(" ")); err != nil {
			return
		}
		<-time.After(200 * time.Millisecond)
	}
}

// answerSessions waits for a node's anti-entropy sessions, and answers with first and then.
func answerSessions(first []byte, then func(*attacker, network.Stream)) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) int {
		return l.serveWhile(ctx, "ae/1", to, func(s network.Stream) {
			if _, err := s.Write(first); err == nil {
				then(l, s)
			}
		}, func(n *atomic.Int64) { // a node opens three sessions to a new peer within seconds
			for ctx.Err() == nil && n.Load() < 3 {
				wakeup.Sleep(ctx, 50*time.Millisecond)
			}
		})
	}
}

// serveWhile serves one peer's streams while work runs, and counts them.
func (l *attacker) serveWhile(ctx context.Context, name string, to peer.ID, serve func(network.Stream), work func(n *atomic.Int64)) int {
	var n atomic.Int64
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.mu.Lock()
	l.serve[to] = func(s network.Stream) {
		n.Add(1)
		defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
		serve(s)
	}
	l.mu.Unlock()
	l.host.SetStreamHandler(l.protocolID(name), func(s network.Stream) {
		defer s.Close()
		l.mu.Lock()
		serve := l.serve[s.Conn().RemotePeer()]
		l.mu.Unlock()
		if serve != nil {
			serve(s)
		}
	})
	work(&n)
	l.mu.Lock()
	delete(l.serve, to)
	l.mu.Unlock()
	return int(n.Load())
}

// answerFetches has a node fetch packs from the attacker, and answers its requests with then.
func answerFetches(then func(*attacker, network.Stream)) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) int {
		serve := func(s network.Stream) {
			var head [5]byte
			if _, err := io.ReadFull(s, head[:]); err == nil {
				then(l, s)
			}
		}
		return l.serveWhile(ctx, "bulk/1", to, serve, func(*atomic.Int64) {
			ctx, cancel := context.WithTimeout(ctx, 12*time.Second)
			defer cancel()
			for range offenceRepeats {
				if _, err := l.sendRawRequest(ctx, to, rawPost(fmt.Sprintf("/v1/packs/%s/fetch", randomCID()), "{}")); err != nil {
					return
				}
			}
		})
	}
}
