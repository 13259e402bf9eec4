package attention

import (
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
)

// The values of api.StateLabel, which are also kinds of findings.
const (
	StateAwaited = "state-awaited" // the node makes no decisions until a peer has restored them
	StateLost    = "state-lost"    // no other node can have them
)

// ofStateLog reports a loss that the node has not been able to repair.
func ofStateLog(n api.Node, names crdt.NodeNames) []Finding {
	switch kind := n.Labels[api.StateLabel]; kind {
	case StateAwaited:
		return []Finding{OfNode(Critical, kind, n.Key, names, " has lost statements of its state/state.log, and makes no decisions until another node restores them")}
	case StateLost:
		return []Finding{OfNode(Critical, kind, n.Key, names,
			" has lost statements of its state/state.log that no other node has, so apps or changes may be missing")}
	}
	return nil
}
