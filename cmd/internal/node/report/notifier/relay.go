package notifier

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/framing"
	"github.com/formthefog/formation/internal/lists"
)

// The other nodes stay silent while the speaker is alive. So a speaker without a way to the webhook, such as one whose
// resolver is broken, hands its message to one of them.

// Proto carries a message to another node that knows its webhook.
const Proto = "webhook/1"

const (
	maxRelayed   = 64 << 10 // bytes
	relayTimeout = 2 * callTimeout
)

// message is what a node has to tell one webhook.
type message struct {
	Owner  stmt.Key        `json:"owner"`
	Hook   string          `json:"hook"` // its ID
	Events []webhook.Event `json:"events"`
}

func (n *Notifier) post(ctx context.Context, h webhook.Hook, m message) error {
	body, err := webhook.Encode(n.cfg.Name, m.Events)
	if err != nil {
		return err
	}
	return n.cfg.Call(ctx, m.Owner, h, body)
}

// deliver posts a message. If it gets no connection, so that nothing can have arrived, it asks the other nodes.
func (n *Notifier) deliver(ctx context.Context, h webhook.Hook, m message, others []stmt.Key) error {
	err := n.post(ctx, h, m)
	if failed, ok := errors.AsType[*net.OpError](err); !ok || failed.Op != "dial" {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	for _, at := range rand.Perm(len(others)) { // the time may not suffice for all
		relayErr := n.relay(ctx, others[at], m)
		if relayErr == nil {
			return nil
		}
		n.cfg.Logger.Debug("another node cannot call the webhook either", "peer", others[at], "err", relayErr)
	}
	return err
}

func (n *Notifier) relay(ctx context.Context, to stmt.Key, m message) error {
	c, err := n.cfg.Dial(ctx, to)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err := framing.Write(c, maxRelayed, json.Marshal, m); err != nil {
		return err
	}
	return framing.Read(c, maxRelayed, json.Unmarshal, &struct{}{})
}

var errNotRelayed = errors.New("the owner has not named both nodes for that webhook, or the message exceeds a limit")

// Serve posts the message of a stream of Proto, and answers only if it has arrived.
func (n *Notifier) Serve(ctx context.Context, from stmt.Key, c net.Conn) error {
	var m message
	if err := errors.Join(c.SetDeadline(time.Now().Add(relayTimeout)), framing.Read(c, maxRelayed, json.Unmarshal, &m)); err != nil {
		return err
	}
	list, _ := n.cfg.Statements()
	w, _ := lists.Find(list, func(w crdt.Sealed) bool { return w.Owner == m.Owner })
	if !slices.Contains(w.Nodes, from) || len(m.Events) > webhook.MaxEvents || !n.relayed.Allow() {
		return errNotRelayed
	}
	hooks, err := webhook.Open(w, n.cfg.Key)
	h, found := lists.Find(hooks, func(h webhook.Hook) bool { return h.ID() == m.Hook })
	if !found {
		return errors.Join(errNotRelayed, err)
	}
	if err := n.post(ctx, h, m); err != nil {
		return withoutAddress(err)
	}
	return framing.Write(c, maxRelayed, json.Marshal, struct{}{})
}
