package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/wakeup"
)

// leaveTimeout is how long a node waits for a peer to accept that it has left.
const leaveTimeout = 40 * time.Second

// leaveNetwork removes this node permanently, without the root key: the node names its own key as an
// operator, and signs the revocation with it. It returns when a peer has dropped the node.
func (d *formd) leaveNetwork(ctx context.Context) error {
	self, before := d.id.nodeKey(), d.node.Peers()
	switch {
	case d.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open, so it has no list of members", d.id.Name).WithHint("to leave it, run form node drain and stop formd")
	case d.id.RootKey != nil:
		return api.Problemf(api.ExitNotAllowed, "this node has the network's root key").WithHint("first move root.key into the data folder of another node, and restart both")
	case len(before) == 0 && wakeup.IsClosed(d.membership.removed):
		return nil
	case len(before) == 0:
		return api.Problemf(api.ExitUnreachable, "no other node is connected, so none would learn that this node has left").WithHint("form doctor tells why; or just stop formd, and the others forget this node after a week")
	}
	via, err := stmt.SignOperators(d.id.Key, d.id.networkID(), []stmt.Key{self})
	if err != nil {
		return err
	}
	body := stmt.MemberBody{Key: self, Role: stmt.RoleNode, Revoked: true}.WithBases(d.state.View().BasesOf(self)).WithCopies(d.state.CopiesRemovedWith(self))
	raw, err := stmt.SignMember(d.id.Key, d.id.networkID(), body, via, 0, 0)
	if err != nil {
		return err
	}
	if _, err := d.state.Submit(ctx, raw); err != nil && !errors.Is(err, crdt.ErrStale) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	for wakeup.Sleep(ctx, admissionPollInterval) {
		if now := d.node.Peers(); slices.ContainsFunc(before, func(p peer.ID) bool { return !slices.Contains(now, p) }) {
			return nil
		}
	}
	return api.Problemf(api.ExitTimeout, "this node has left, but no peer has confirmed that yet").WithHint("keep formd running, and repeat: form node leave")
}

// namedOperators returns the statement in which this node names its operators: those of its
// configuration, and those who have both used its socket and confirmed that they operate it.
func (d *formd) namedOperators() []byte {
	words, v := slices.Clone(d.cfg.Operator), d.state.View()
	listsSelf := func(e crdt.Device) bool { return e.Node && e.Key == d.id.nodeKey() }
	for _, k := range d.accept.currentOperators() {
		if len(words) < stmt.MaxOperators && !slices.Contains(words, k.String()) && slices.ContainsFunc(v.Devices(k), listsSelf) {
			words = append(words, k.String())
		}
	}
	if len(words) > len(d.cfg.Operator) {
		if raw, err := d.id.signOperators(words); err == nil { // the keys and their number are valid
			return raw
		}
	}
	return d.record.Operators
}
