package confidential

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/confidential/keyrelay"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// The kinds of Lie.
const (
	Forge  = "forge"
	Replay = "replay"
)

// thief is the key of every guest that a liar can look into.
var (
	thiefKey = custodytest.PrivateKey("thief")
	thief    = stmt.KeyOf(thiefKey)
)

// patience is how long a liar keeps a stream open. It is longer than a relay waits.
const patience = time.Minute

// liars is what all liars share. They overhear even the guests of honest hosts.
type liars struct {
	keys      []ed25519.PrivateKey
	processor *simulated.Processor // of their own making; nil until they need it

	// These are under Fleet.mu.
	haveBegun bool
	request   custody.Request // the last one that a holder has answered for another key than thief
	answer    custody.Answer  // to request
	asked     int             // requests for the key that have reached a liar
}

// message is the part of keyrelay.Proto that concerns keys, in both directions.
type message struct {
	Key    *custody.Request `cbor:"key,omitempty"`
	Answer *custody.Answer  `cbor:"answer,omitempty"`
}

// Corrupt makes the liars lie from now on, to other nodes and to their own guests.
func (f *Fleet) Corrupt() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.liars.haveBegun = true
}

func (f *Fleet) haveLiesBegun() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.liars.haveBegun
}

// Lies reports whether a node has begun to lie.
func (f *Fleet) Lies(i int) bool { return f.isLying(f.nodes[i]) }

func (f *Fleet) isLying(n *node) bool { return n.isLiar && f.haveLiesBegun() }

// overhear searches a guest's reply for the key, with every private key of the liars.
func (f *Fleet) overhear(g *guest, c custody.Call, reply custody.Reply) {
	readable, _ := stmt.Marshal(reply) // never fails for plain data
	if reply.Answer != nil {
		for _, key := range f.liars.keys {
			if opened, err := seal.Reader(bytes.NewReader(reply.Answer.Box), key); err == nil {
				content, _ := io.ReadAll(opened) // a part would do
				readable = append(readable, content...)
			}
		}
	}
	if bytes.Contains(readable, f.key[:]) {
		f.report(Fault{IsLeak: true, What: "a liar can read the key in a reply of " + g.name})
	}
	if reply.Answer != nil && reply.Answer.GuestKey != thief {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.liars.request, f.liars.answer = *c.Request, *reply.Answer
	}
}

// answerFalsely serves a stream of a liar. Requests for the key get a forged answer, an old one and none, in turn.
func (f *Fleet) answerFalsely(ctx context.Context, c net.Conn) {
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var ask message
	if custody.ReadMessage(c, custody.MaxMessage, &ask) != nil || ask.Key == nil || ask.Key.Evidence.GuestKey == thief {
		wakeup.Sleep(ctx, patience)
		return
	}
	f.mu.Lock()
	turn := f.liars.asked % 3
	f.liars.asked++
	f.mu.Unlock()
	f.count([]string{"a liar forged an answer", "a liar replayed an answer", "a liar withheld an answer"}[turn])
	if turn == 2 {
		wakeup.Sleep(ctx, patience)
	} else if answer, err := f.falseAnswer([]string{Forge, Replay}[turn], ask.Key.Evidence.GuestKey); err == nil {
		_ = custody.WriteMessage(c, message{Answer: &answer}) // the asker may have left
	}
}

// falseAnswer returns another guest's answer, or one in the owner's name with a key that the liars know.
func (f *Fleet) falseAnswer(kind string, to stmt.Key) (custody.Answer, error) {
	if kind == Replay {
		f.mu.Lock()
		defer f.mu.Unlock()
		return custody.Answer{GuestKey: to, Box: f.liars.answer.Box}, nil
	}
	parcel, err := stmt.Marshal(map[string]any{
		"instance": f.spec.ID, "key": thiefKey.Seed(), "from": f.spec.Owner, "news": custody.News{Statements: f.withdrawn.statements}, "epoch": 0, "generation": 0,
	})
	if err != nil {
		return custody.Answer{}, err
	}
	var box bytes.Buffer
	w, err := seal.Writer(&box, to)
	if err == nil {
		_, err = w.Write(parcel)
		err = errors.Join(err, w.Close())
	}
	return custody.Answer{GuestKey: to, Box: box.Bytes()}, err
}

// Lie makes each liar that is up ask for the key, from its own guests and from another host. It then restarts its
// guests, and answers them falsely. Before Corrupt, Lie does nothing.
func (f *Fleet) Lie(kind string, rng *rand.Rand) error {
	for _, n := range f.nodes {
		if !f.isLying(n) || !n.isUp() {
			continue
		}
		requests, err := map[string]func(*node) ([]custody.Request, error){Forge: f.forgeRequests, Replay: f.replayRequests}[kind](n)
		if err != nil {
			return err
		}
		if honest := slices.DeleteFunc(slices.Clone(f.hosts), func(h *node) bool { return h.isLiar || !h.isUp() }); len(honest) > 0 {
			n.sendRequests(honest[rng.IntN(len(honest))].key, requests)
		}
		for _, g := range f.guestsOf(n) {
			f.call(g, custody.Call{News: &custody.News{Statements: f.withdrawn.statements}})
			for _, r := range requests {
				f.call(g, custody.Call{Request: &r})
			}
			if err := f.deceive(g, kind); err != nil {
				return err
			}
		}
	}
	return nil
}

// deceive restarts a liar's guest, and gives it a false answer before its relay can get a true one.
func (f *Fleet) deceive(old *guest, kind string) error {
	n, h := old.on, f.keeperHost(f.spec.Pack)
	if old.id != keeperID {
		h = f.replicaHost(old.start.Launch.Slot)
	}
	g := f.newGuest(n, old.id, h)
	defer f.addGuest(g)
	reply := f.call(g, custody.Call{Start: &g.start})
	if reply.Error != "" {
		return fmt.Errorf("%s: %s", g.name, reply.Error)
	}
	key := reply.State.Evidence.GuestKey
	answer, err := f.falseAnswer(kind, key)
	if err != nil {
		return err
	}
	reply = f.call(g, custody.Call{Answer: &answer, Endorsement: &custody.Endorsement{
		Certificates: g.hardware.Certificates, Node: n.key, Signature: custody.SignGuestKey(n.private, h.Start.Launch, key),
	}})
	if len(reply.State.Keys) > 0 {
		f.report(Fault{What: g.name + " has accepted a false answer"})
	}
	return nil
}

// sendRequests asks another node in the background. The answers need no reading, because overhear sees them first.
func (n *node) sendRequests(to stmt.Key, requests []custody.Request) {
	ctx, streams := n.ctx, n.net
	n.start(func() error {
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		for _, r := range requests {
			c, err := streams.Open(ctx, peer.ID(to.PeerID()), keyrelay.Proto)
			if err != nil {
				break // the scenario has cut the nodes apart
			}
			stop := context.AfterFunc(ctx, func() { c.Close() })
			if custody.WriteMessage(c, message{Key: &r}) == nil {
				_, _ = io.Copy(io.Discard, c) // until the other node has finished
			}
			stop()
			c.Close()
		}
		return nil
	})
}

// forgeRequests returns a request for each way in which a host can look into a guest.
func (f *Fleet) forgeRequests(n *node) (requests []custody.Request, err error) {
	if f.liars.processor == nil {
		if f.liars.processor, err = simulated.New(simulated.Options{Unmarked: true}); err != nil {
			return nil, err
		}
	}
	const mayDebug = 1 << 19
	own := f.replicaHost(0).Start.Launch // with itself as the owner, who can log in
	own.Owner = n.key
	for _, change := range []func(*custodytest.Host){
		func(h *custodytest.Host) { h.Boot.Kernel[0]++ },
		func(h *custodytest.Host) { h.Boot.CommandLine += " init=/bin/sh" },
		func(h *custodytest.Host) { h.Report = func(r *simulated.Report) { r.Policy |= mayDebug } },
		func(h *custodytest.Host) { h.Processor = f.liars.processor },
		func(h *custodytest.Host) { h.HostData = own.HostData() },
		func(h *custodytest.Host) { h.HostData, h.Start.Launch = own.HostData(), own },
		func(h *custodytest.Host) {
			*h = f.keeperHost(f.world.NewPack("app", "the liars' runtime", run.ConfidentialOn))
		},
	} {
		h := f.replicaHost(0)
		change(&h)
		r, err := f.requestAsThief(n, h)
		if err != nil {
			return nil, err
		}
		requests = append(requests, r)
	}
	return requests, nil
}

// replayRequests returns an honest guest's request, the same with the thief's key, and one of the withdrawn release.
func (f *Fleet) replayRequests(n *node) ([]custody.Request, error) {
	f.mu.Lock()
	overheard := f.liars.request
	f.mu.Unlock()
	withdrawn, err := f.requestAsThief(n, f.keeperHost(f.withdrawn.pack))
	return []custody.Request{overheard, n.signForThief(overheard), withdrawn}, err
}

// requestAsThief returns the request of a guest whose key the liars know. Only the processor's report is true.
func (f *Fleet) requestAsThief(n *node, h custodytest.Host) (custody.Request, error) {
	hardware, err := f.world.Attest(h, custody.ReportData(thief))
	return n.signForThief(custody.Request{Instance: f.spec.ID, Roots: h.Start.Roots, Evidence: custody.Evidence{
		Launch: h.Start.Launch, Endorsement: custody.Endorsement{Report: hardware.Report, Certificates: hardware.Certificates},
	}}), err
}

func (n *node) signForThief(r custody.Request) custody.Request {
	e := &r.Evidence
	e.GuestKey, e.Node, e.Signature = thief, n.key, custody.SignGuestKey(n.private, e.Launch, thief)
	return r
}
