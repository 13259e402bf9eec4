package overview

import (
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestAStrangerIsNoWitness(t *testing.T) {
	nodes := threeNodes()
	nodes[0].Self = true
	r := record{placements: []history.PastEvent{{After: []stmt.Key{{1}, {3}}}}}
	if got := r.chooseWitnesses(nodes, true); !slices.Equal(got, []stmt.Key{{3}}) {
		t.Errorf("among strangers, the witnesses are %v", got)
	}
	if got := r.chooseWitnesses(nodes, false); !slices.Equal(got, []stmt.Key{{3}, {2}}) {
		t.Errorf("in a private network, the witnesses are %v", got)
	}
}

func TestOnlyANodeThatRanIsAWitness(t *testing.T) {
	d := downtime{from: time.Unix(10, 0), returned: time.Unix(50, 0), until: time.Unix(60, 0)}
	at := func(seconds int64, kind string) history.PastEvent {
		return history.PastEvent{Time: time.Unix(seconds, 0), Kind: kind}
	}
	for _, test := range []struct {
		name   string
		events []history.PastEvent
		want   bool
	}{
		{"it ran", []history.PastEvent{at(20, history.KindNodeDead), at(90, history.KindFormdStopped)}, true},
		{"it returned first", []history.PastEvent{at(30, history.KindFormdStarted), at(40, history.KindNodeDead)}, false},
		{"it crashed meanwhile", []history.PastEvent{at(20, history.KindNodeDead), at(90, history.KindFormdStopped), at(90, history.KindFormdStarted)}, false},
		{"it returned later", []history.PastEvent{at(90, history.KindFormdStarted)}, false},
	} {
		if got := new(record).fill(d, record{events: test.events}); got != test.want {
			t.Errorf("%s: fill returns %v", test.name, got)
		}
	}
}

func TestAWitnessTellsTheReturnOfANodeThatDiedMeanwhile(t *testing.T) {
	self, other := stmt.Key{1}, stmt.Key{2}
	d := downtime{from: time.Unix(10, 0), returned: time.Unix(50, 0), until: time.Unix(65, 0)}
	at := func(seconds int64, kind string, node stmt.Key) history.PastEvent {
		return history.PastEvent{Time: time.Unix(seconds, 0), Kind: kind, Node: node}
	}
	const dead, alive = history.KindNodeDead, history.KindNodeAlive
	for name, test := range map[string]struct{ own, seen []history.PastEvent }{
		"both start at once": {nil, []history.PastEvent{at(52, alive, other)}},
		"it has noticed":     {[]history.PastEvent{at(60, dead, other), at(99, alive, other)}, []history.PastEvent{at(90, alive, other)}},
	} {
		r := record{events: append([]history.PastEvent{at(50, alive, self)}, test.own...)}
		r.fill(d, record{events: append([]history.PastEvent{at(20, dead, self), at(30, dead, other), at(51, alive, self)}, test.seen...)})
		var returned []stmt.Key
		for _, e := range mergeEvents(r.events, nil) {
			if e.Kind == alive {
				returned = append(returned, e.Node)
			}
		}
		if !slices.Equal(returned, []stmt.Key{self, other}) {
			t.Errorf("%s: the returns are those of %v", name, returned)
		}
	}
}
