package main

import (
	"bytes"
	"compress/flate"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/stmt"
)

// offenceRepeats is more repetitions of an offence than any node tolerates.
const offenceRepeats = 20

// attack is one kind of hostile behaviour.
type attack struct {
	name    string
	role    role
	reason  string
	offence bool
	idle    bool                    // it mostly waits, so it runs in parallel with the others
	freezes bool                    // it freezes the attacker's own instance
	needs   func(attackInputs) bool // whether the required inputs are given; nil: none
	execute attackFunc              // nil: the hello is the attack
}

// attackFunc attacks the n-th node until it is disconnected or done, and returns how much it sent.
type attackFunc func(ctx context.Context, l *attacker, n int, to peer.ID) (sent int)

var stateAttacks = []attack{
	{name: "stranger", role: asStranger, reason: "stranger"},
	{name: "forged-admission", role: asForger, reason: "signature"},
	{name: "anothers-admission", role: asImpostor, reason: "stranger"},
	{name: "no-hello", role: asBabbler, reason: "shape"},
	{name: "revoked", role: asRevoked, reason: "stranger"},
	{name: "anothers-session", role: asThief, reason: "authority"},
	{name: "session-for-another", role: asElsewhere, reason: "authority"},
	{name: "session-over", role: asLate, reason: "expired"},
	{name: "session-without-end", role: asEternal, reason: "authority"},
	{name: "no-device", role: asDevice, reason: "stranger"},

	{
		name: "forged", reason: "signature", offence: true, execute: repeatStatement(func(l *attacker, i int) []byte { return corruptSignature(l.nodeRecord(1, i)) }),
	},
	{name: "anothers-register", reason: "signature", offence: true, execute: anothersRegister},
	{name: "other-network", reason: "network", offence: true, execute: repeatStatement(func(l *attacker, i int) []byte {
		return l.signStatement(stmt.Statement{Kind: stmt.KindNode, Network: stmt.NewNetworkID("elsewhere", l.ticket.Root), Seq: uint64(i), Body: emptyBody})
	})},
	{
		name: "large-statement", reason: "size", offence: true,
		execute: repeatStatement(func(_ *attacker, i int) []byte { return bytes.Repeat([]byte{byte(i)}, stmt.MaxStatement+1) }),
	},
	{
		name: "large-message", reason: "size", offence: true,
		execute: repeatMessage(func(_ *attacker, i int) []byte { return bytes.Repeat([]byte{byte(i)}, 64<<10+1) }),
	},
	{name: "deflated", reason: "shape", offence: true, execute: repeatStatement(compressionBomb)},
	{
		name: "nested", reason: "shape", offence: true,
		execute: repeatStatement(func(_ *attacker, i int) []byte { return append(bytes.Repeat([]byte{0x81}, 4000), byte(i)) }),
	},
	{name: "not-canonical", reason: "shape", offence: true, execute: repeatMessage(notCanonical)},
	{name: "no-message", reason: "shape", offence: true, execute: repeatMessage(func(_ *attacker, i int) []byte { return []byte{0x80, byte(i)} })},
	{name: "self-made-root", reason: "authority", execute: repeatStatement(selfMadeRoot)},
	{name: "ae-length", reason: "protocol", offence: true, execute: repeatStream("ae/1", binary.BigEndian.AppendUint32(nil, math.MaxUint32))},
	{name: "ae-garbage", reason: "protocol", offence: true, execute: repeatStream("ae/1", append(binary.BigEndian.AppendUint32(nil, 4), "\xff\xff\xff\xff"...))},

	{name: "future", execute: sendMaxValues},
	{name: "equivocation", execute: sendEquivocation},
	{name: "replay", reason: "stale", execute: replayOldVersions},
	{name: "flood-registers", reason: "rate", execute: floodRegisters},
	{name: "flood-claims", reason: "rate", execute: floodClaims},
	{name: "flood-owners", execute: floodOwners},
	{name: "flood-sessions", reason: "rate", execute: floodSessions},
	{name: "slow-sessions", execute: leaveUnfinished("ae/1", 32, []byte{0, 0, 0xff}, 3*time.Second)},
	{name: "flood-streams", reason: "rate", execute: floodStreams},
}

var emptyBody = []byte{0xa0}

// repeatStatement repeats an offence with one statement per message.
func repeatStatement(make func(l *attacker, i int) []byte) attackFunc {
	return repeatMessage(func(l *attacker, i int) []byte { return gossipMessage(make(l, i+1)) })
}

// repeatMessage repeats an offence that is in the message itself.
func repeatMessage(make func(l *attacker, i int) []byte) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) int {
		for i := range offenceRepeats {
			if l.publishRaw(ctx, to, make(l, i)) != nil {
				return i
			}
		}
		return offenceRepeats
	}
}

func (l *attacker) nodeRecord(epoch uint64, seq int) []byte {
	body := must(stmt.Marshal(map[string]any{"version": "hostile", "cpus": 1}))
	return l.signStatement(stmt.Statement{Kind: stmt.KindNode, Epoch: epoch, Seq: uint64(seq), Body: body})
}

// anothersRegister forges the node record of the target node.
func anothersRegister(ctx context.Context, l *attacker, n int, to peer.ID) int {
	victim, err := stmt.KeyOfPeerID(string(to))
	if err != nil {
		return 0
	}
	return repeatStatement(func(l *attacker, i int) []byte {
		p := must(stmt.Marshal(map[string]any{
			"k": "node", "n": l.net[:], "a": victim[:], "e": uint64(math.MaxUint64), "s": uint64(i), "b": map[string]any{"draining": true},
		}))
		signed := append([]byte("formation/stmt/1\x00node\x00"), p...)
		return must(stmt.Marshal([][]byte{p, ed25519.Sign(l.key, signed)}))
	})(ctx, l, n, to)
}

// compressionBomb fits megabytes into the size of a statement, in case a node inflates it.
func compressionBomb(_ *attacker, i int) []byte {
	var b bytes.Buffer
	w := must(flate.NewWriter(&b, flate.BestCompression))
	must(w.Write(bytes.Repeat([]byte{byte(i)}, 4<<20)))
	if err := w.Close(); err != nil {
		panic(err)
	}
	return b.Bytes()
}

// notCanonical returns a message in which a decoder may see more than was signed.
func notCanonical(l *attacker, i int) []byte {
	raw := l.nodeRecord(1, i+1)
	bstr := append(binary.BigEndian.AppendUint16([]byte{0x59}, uint16(len(raw))), raw...)
	list := append([]byte{0x81}, bstr...)
	switch i % 5 {
	case 0: // indefinite length
		return append(append([]byte("\xbf\x61r"), list...), 0xff)
	case 1: // a tag
		return append([]byte("\xa1\x61r\xd8\x18"), list...)
	case 2: // the same key twice
		return append(append([]byte("\xa2\x61r"), list...), append([]byte("\x61r"), list...)...)
	case 3: // a length with too many bytes
		return append([]byte("\xb8\x01\x61r"), list...)
	default: // trailing data
		return append(append([]byte("\xa1\x61r"), list...), 0x00)
	}
}

// selfMadeRoot admits and revokes members with a key that has no authority.
func selfMadeRoot(l *attacker, i int) []byte {
	m := stmt.MemberBody{Key: l.self, Role: stmt.RoleOperator}
	if i%2 == 0 {
		m = stmt.MemberBody{Role: stmt.RoleOwner, AnyOwner: true, Revoked: true}
	}
	return must(stmt.SignMember(l.key, l.net, m, nil, uint64(i), uint64(i)))
}

// sendMaxValues sends the attacker's own statements with the highest possible numbers.
func sendMaxValues(ctx context.Context, l *attacker, _ int, to peer.ID) int {
	body := must(stmt.Marshal(map[string]any{"version": "hostile", "mem": uint64(math.MaxUint64), "disk": uint64(math.MaxUint64), "cpus": math.MaxInt64}))
	if l.publishStatements(ctx, to,
		l.signStatement(stmt.Statement{Kind: stmt.KindNode, Epoch: math.MaxUint64, Seq: math.MaxUint64, Time: stmt.MaxTime, Body: body})) != nil {
		return 0
	}
	claims := l.bogusClaims(math.MaxUint64, 16)
	if l.publishStatements(ctx, to, claims...) != nil {
		return 1
	}
	return 1 + len(claims)
}

// sendEquivocation sends each node a different statement for the same version.
func sendEquivocation(ctx context.Context, l *attacker, n int, to peer.ID) int {
	body := must(stmt.Marshal(map[string]any{"version": "hostile", "region": strings.Repeat("x", n+1)}))
	return repeatStatement(func(l *attacker, i int) []byte {
		return l.signStatement(stmt.Statement{Kind: stmt.KindNode, Epoch: 1, Seq: uint64(i), Body: body})
	})(ctx, l, n, to)
}

// replayOldVersions sends old versions after a newer one.
func replayOldVersions(ctx context.Context, l *attacker, _ int, to peer.ID) int {
	if l.publishStatements(ctx, to, l.nodeRecord(9, 9)) != nil {
		return 0
	}
	return l.publishBatches(ctx, to, 200, func(i int) [][]byte { return [][]byte{l.nodeRecord(uint64(i%9), i)} })
}

// instanceID computes an instance's ID as docs/reference/wire.md specifies.
func instanceID(owner, device stmt.Key, ctr uint64) [20]byte {
	h := sha256.New()
	h.Write([]byte("formation/instance/1\x00"))
	h.Write(owner[:])
	h.Write(device[:])
	h.Write(binary.BigEndian.AppendUint64(nil, ctr))
	return [20]byte(h.Sum(nil)[:20])
}

// bogusClaims returns n claims on instances that do not exist.
func (l *attacker) bogusClaims(seq uint64, n int) (out [][]byte) {
	for i := range n {
		var inst [20]byte
		rand.Read(inst[:]) // never fails (crypto/rand)
		body := must(stmt.Marshal(map[string]any{
			"inst": inst[:], "slot": i % 64, "owner": l.self[:], "gen": uint64(math.MaxUint64), "phase": "running", "ready": true,
		}))
		out = append(out, l.signStatement(stmt.Statement{Kind: stmt.KindClaim, Epoch: 1, Seq: seq, Body: body}))
	}
	return out
}
