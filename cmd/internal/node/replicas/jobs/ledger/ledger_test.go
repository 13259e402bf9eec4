package ledger

import (
	"testing"

	"pgregory.net/rapid"
)

func TestLedgersMergeInAnyOrder(t *testing.T) {
	schedules := []string{"a", "b"}
	run := rapid.Custom(func(t *rapid.T) Run {
		id := rapid.IntRange(0, 5).Draw(t, "id")
		return Run{
			ID: string(rune('a' + id)), Seq: uint64(id / 2), Boot: "boot", Rev: rapid.Uint64Max(2).Draw(t, "rev"),
			State: rapid.SampledFrom([]State{Running, Lost, Withdrawn, Succeeded}).Draw(t, "state"),
		}
	})
	mark := rapid.Custom(func(t *rapid.T) Mark {
		return Mark{rapid.Int64Range(0, 3).Draw(t, "from"), rapid.Uint64Max(2).Draw(t, "rev")}
	})
	ledger := rapid.Custom(func(t *rapid.T) Ledger {
		return Ledger{Marks: rapid.MapOfN(rapid.SampledFrom(schedules), mark, 0, 2).Draw(t, "marks")}.With(rapid.SliceOf(run).Draw(t, "runs")...)
	})
	rapid.Check(t, func(t *rapid.T) {
		a, b, c := ledger.Draw(t, "a"), ledger.Draw(t, "b"), ledger.Draw(t, "c")
		one, other := a.Merge(b, schedules).Merge(c, schedules), c.Merge(b.Merge(a, schedules), schedules)
		if !one.Equal(other) || !one.Merge(b, schedules).Equal(one) {
			t.Fatalf("%+v\n%+v", one, other)
		}
	})
}
