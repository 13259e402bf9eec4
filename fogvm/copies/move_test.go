package copies_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/internal/wakeup"
)

// slowVMs is a host whose QEMU needs 45 s to start. It then refuses the guest, which ends the move.
type slowVMs struct{ livemove.Departure }

func (slowVMs) Offer() json.RawMessage { return nil }
func (slowVMs) Close()                 {}

func (v slowVMs) BeginDeparture(context.Context, string) (livemove.Departure, error) { return v, nil }

func (slowVMs) BeginArrival(ctx context.Context, _ string, _ json.RawMessage) (livemove.Arrival, error) {
	wakeup.Sleep(ctx, 45*time.Second)
	return nil, livemove.Impossible.Because("QEMU has answered")
}

func TestAMoveWaitsForASlowTargetsQEMU(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		leave := a.wantToHold(b, c)
		leave.MoveTo = b.key
		b.set(copies.Want{ID: leave.ID, MoveFrom: a.key})
		a.set(leave)
		s.until(time.Minute, "the move ends", func() bool { return a.status().Move.State != "" })
		if move := a.status().Move; !strings.Contains(move.Reason, "QEMU has answered") {
			t.Errorf("the move has ended with %+v", move)
		}
	})
}
