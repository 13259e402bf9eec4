package hosting

import (
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/codes"
)

// maxContacts limits the operators that RefusalHints names.
const maxContacts = 4

// RefusalHints returns what the owner can do about an instance that an operator refuses. It is empty for
// other instances.
func RefusalHints(ctx context.Context, c *client.Client, i api.Instance) (hints []advice.Text, err error) {
	if !i.HasCode(codes.Refused) {
		return nil, nil
	}
	kept := keptByRefusers(i)
	l, err := Load(ctx, c, PlacementOf(i))
	if err != nil {
		return nil, fmt.Errorf("look up the operators that refuse %s: %w", i.Name, err)
	}
	for _, n := range l.Nodes {
		_, refuses := nodelabel.RefusalIn(n.Labels, &l.Spec)
		keeps := slices.ContainsFunc(kept, func(r api.Replica) bool { return r.Node == n.Key })
		// Any node can publish a refusal, so it counts only if no replica names the one that matters.
		if n.Contact != "" && len(hints) < maxContacts && (keeps || len(kept) == 0 && refuses && l.Allows(n)) {
			hints = append(hints, advice.Textf("to reach the operator of %s: %s", c.NodeName(ctx, n.Key), n.Contact))
		}
	}
	return append(hints, RefusalRemedies(i)...), nil
}

// keptByRefusers returns the replicas whose data stays on a node that refuses them.
func keptByRefusers(i api.Instance) []api.Replica {
	return slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool { return r.Code != codes.Refused || r.Phase != string(crdt.ClaimStopped) })
}

// RefusalRemedies returns what the owner can do about an instance that its hosts refuse.
func RefusalRemedies(i api.Instance) []advice.Text {
	move := advice.Textf("to run it on other nodes: {form update %s --on NODE}", i.Name)
	if len(keptByRefusers(i)) == 0 {
		return []advice.Text{move}
	}
	if !i.HasCopies() {
		move = advice.Textf("to run it on other nodes: {form update %s --on NODE --replicate sync}", i.Name)
	}
	return []advice.Text{move, advice.Textf("to save its data: {form backups create %s}", i.Name)}
}
