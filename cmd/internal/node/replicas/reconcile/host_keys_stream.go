package reconcile

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// protoHostKey is the protocol by which a slot's next holder, or a standby, gets the slot's SSH host
// key. Each side sends one message.
const protoHostKey = "hostkey/1"

const (
	maxHostKeyMessage = 256
	hostKeyAskPause   = time.Second     // after a refusal; the same as secretRate
	hostKeyAskTimeout = 4 * time.Second // for one node, so that the others are asked within hostKeyWait
)

type hostKeyRequest struct {
	Instance appspec.DocID `cbor:"i"`
	Slot     int           `cbor:"s"`
}

// hostKeyAnswer is empty if the node does not have the key.
type hostKeyAnswer struct {
	Seed    []byte `cbor:"k,omitempty"`
	Refused bool   `cbor:"r,omitempty"`
}

// hostKeySources returns the live nodes that may have a slot's key: those with a claim on the slot,
// and the standbys.
func hostKeySources(w world.World, s *appspec.Spec, slot int, self stmt.Key) (out []stmt.Key) {
	var all []stmt.Key
	for _, c := range w.Claims[s.ID] {
		if c.Slot == slot {
			all = append(all, c.Node)
		}
	}
	w.Ranks = nil // the cache belongs to the loop
	for _, key := range append(all, w.Standbys(s)...) {
		_, known := slices.BinarySearchFunc(w.Nodes, key, func(n crdt.Node, k stmt.Key) int { return n.Key.Compare(k) })
		if _, dead := w.Dead[key]; known && !dead && key != self && !slices.Contains(out, key) {
			out = append(out, key)
		}
	}
	return out
}

// askNodes returns the private part of public. It asks a node that refuses again until ctx ends,
// because the claim that entitles this node may not have reached it.
func (k *hostKeyStore) askNodes(ctx context.Context, nodes []stmt.Key, slot plan.Slot, public string) (guestwire.HostKeySeed, error) {
	errs := []error{errors.New("no live node has it")}
	for pause := hostKeyAskPause / 8; ; pause = min(2*pause, hostKeyAskPause) {
		var refusers []stmt.Key
		for _, node := range nodes {
			a, err := k.askNode(ctx, node, slot)
			switch {
			case err != nil:
				errs = append(errs, fmt.Errorf("%s: %w", node, err))
			case a.Refused:
				refusers = append(refusers, node)
			case guestwire.HostKeySeed(a.Seed).Public() == public:
				return a.Seed, nil
			}
		}
		if nodes = refusers; len(nodes) == 0 {
			return nil, errors.Join(errs...)
		}
		if !wakeup.Sleep(ctx, pause) {
			return nil, fmt.Errorf("%s: %w", nodes[0], errRefused)
		}
	}
}

func (k *hostKeyStore) askNode(ctx context.Context, node stmt.Key, slot plan.Slot) (a hostKeyAnswer, err error) {
	doc, err := appspec.ParseDocID(slot.Instance)
	if err != nil {
		return a, err
	}
	ctx, cancel := context.WithTimeout(ctx, hostKeyAskTimeout)
	defer cancel()
	c, err := k.r.cfg.Streams.Open(ctx, PeerOf(node), protoHostKey)
	if err != nil {
		return a, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if err := writeMessage(c, hostKeyRequest{doc, slot.Slot}); err != nil {
		return a, err
	}
	err = readMessage(c, maxHostKeyMessage, &a)
	return a, err
}

// serve answers other nodes from now on.
func (k *hostKeyStore) serve() {
	if k.r.cfg.Streams == nil {
		return
	}
	rates := newRequestLimiter()
	k.r.cfg.Streams.Handle(protoHostKey, func(ctx context.Context, from peer.ID, c net.Conn) {
		defer c.Close()
		ctx, cancel := context.WithTimeout(ctx, hostKeyAskTimeout)
		defer cancel()
		defer context.AfterFunc(ctx, func() { _ = c.Close() })()
		if err := k.answerRequest(rates, from, c); err != nil {
			k.r.log.Debug("cannot answer a request for an SSH host key", "peer", from, "err", err)
		}
	})
}

func (k *hostKeyStore) answerRequest(rates *requestLimiter, from peer.ID, c net.Conn) error {
	asker, err := stmt.KeyOfPeerID(string(from))
	if err != nil {
		return err
	}
	view := k.r.cfg.View()
	if !view.IsMember(asker, stmt.RoleNode) {
		return errors.New("the peer is not a member node")
	}
	var req hostKeyRequest
	if err := readMessage(c, maxHostKeyMessage, &req); err != nil {
		return err
	}
	if !rates.tryBegin(asker, k.r.cfg.Now()) {
		return writeMessage(c, hostKeyAnswer{Refused: true})
	}
	defer rates.end(asker)
	slot := plan.Slot{Instance: req.Instance.String(), Slot: req.Slot}
	if !k.r.Deciding() || !mayHaveHostKey(k.r.WorldOf(view), asker, slot) {
		return writeMessage(c, hostKeyAnswer{Refused: true})
	}
	return writeMessage(c, hostKeyAnswer{Seed: k.seedOf(appspec.VMID(slot.Instance, slot.Slot))})
}

// mayHaveHostKey reports whether node is the holder of exactly this slot, or stands by for it.
func mayHaveHostKey(w world.World, node stmt.Key, slot plan.Slot) bool {
	s := findSpec(w, slot.Instance)
	if s == nil {
		return false
	}
	if slices.Contains(w.CopyStandbys(s, slot.Slot), node) || len(w.Copies[s.ID]) == 0 && slot.Slot == 0 && slices.Contains(w.Standbys(s), node) {
		return true
	}
	claims := slices.DeleteFunc(slices.Clone(w.Claims[s.ID]), func(c crdt.Claim) bool { return c.Node != node })
	return len(claims) == 1 && claims[0].Slot == slot.Slot && w.Keeps(s, node)
}
