package admission

import (
	"log/slog"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/p2p"
)

// oneConnection is a node with one peer, and an empty view.
type oneConnection struct {
	State
	dropped bool
}

func (*oneConnection) View() *crdt.View { return &crdt.View{} }

func (*oneConnection) PeerInfo() []p2p.PeerInfo { return []p2p.PeerInfo{{ID: "peer"}} }

func (c *oneConnection) Drop(peer.ID, string) error { c.dropped = true; return nil }

// A copy that yielded keeps its connections until it has sent its last reply.
func TestCopyAnswersBeforeItDropsPeers(t *testing.T) {
	yieldedToTwin := make(chan struct{})
	close(yieldedToTwin)
	for _, answered := range []bool{false, true} {
		node := &oneConnection{}
		a := &Admission{cfg: Config{YieldedToTwin: yieldedToTwin, State: node}}
		a.answeredTwin.Store(answered)
		views := make(chan *crdt.View, 1)
		views <- node.View()
		close(views)
		a.DropRevokedPeers(t.Context(), views, node, slog.New(slog.DiscardHandler))
		if node.dropped != answered {
			t.Errorf("answered %v: dropped %v", answered, node.dropped)
		}
	}
}
