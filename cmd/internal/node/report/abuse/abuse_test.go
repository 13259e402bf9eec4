package abuse

import (
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
)

func TestWrongTimeZoneLeadsToTheNearestFlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := flowlog.Open(t.TempDir(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		at, victim := <-time.After(48*time.Hour), netip.MustParseAddrPort("192.0.2.7:22")
		source := log.Attach("run", flowlog.Guest{VM: "abc-2", Name: "web", Owner: "key"}, at)
		source.Add([]flowlog.Flow{{From: netip.MustParseAddrPort("203.0.113.5:40000"), To: victim, Start: at, Seen: at}}, 0)
		q := api.FlowQuery{Address: victim.Addr(), Port: victim.Port(), At: at.Add(-2 * time.Hour), Within: time.Minute}
		got, err := Find(t.Context(), log, q)
		if err != nil || len(got.Matches) != 0 || got.Nearest == nil {
			t.Fatalf("two hours before the flow: %+v, %v", got, err)
		}
		q.At = *got.Nearest
		if got, err = Find(t.Context(), log, q); err != nil || len(got.Matches) != 1 || got.Matches[0].Guest != (api.FlowGuest{Instance: "abc", Name: "web", Slot: 2, Owner: "key"}) {
			t.Errorf("at the nearest time: %+v, %v", got, err)
		}
	})
}
