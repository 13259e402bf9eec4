package crdt

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// churn is an owner with short rounds, and nodes that exchange statements only when a test says so.
type churn struct {
	*world
	nodes   []Local
	live    map[string]bool
	deleted []string
}

func newChurn(t interface{ Fatalf(string, ...any) }, nodes int) *churn {
	c := &churn{world: newWorld(t), live: map[string]bool{}}
	c.most.round, c.most.roundZero, c.most.roundsAfter = 3, 0, 0
	for range nodes {
		c.nodes = append(c.nodes, c.emptyNode())
	}
	c.compact(0)
	c.heal()
	return c
}

func (c *churn) emptyNode() Local { return NewLocal(c.net, stmt.Key{}, NewModel()) }

func (c *churn) check(err error) {
	if err != nil {
		c.t.Fatalf("%v", err)
	}
}

func (c *churn) peek(raws [][]byte) (sts []*stmt.Statement) {
	for _, raw := range raws {
		st, err := stmt.Peek(raw, c.net)
		c.check(err)
		sts = append(sts, st)
	}
	return sts
}

// merge skips the signatures, which would take most of the time.
func (c *churn) merge(s *State, raws [][]byte) {
	for _, st := range c.peek(raws) {
		if _, err := s.applyTrusted(st, time.Time{}); !Transient(err) {
			c.check(err)
		}
	}
}

func (c *churn) laptop(node int) *Author {
	a := c.author("olga", nil)
	a.state.limits = c.most
	c.merge(a.state, c.nodes[node].OwnerStatements(a.owner))
	return a
}

func (c *churn) submit(node int, raws [][]byte, err error) {
	c.check(err)
	c.check(c.nodes[node].CheckRounds(c.peek(raws)))
	c.check(c.nodes[node].CheckLimits(c.peek(raws)))
	c.raws = append(c.raws, raws...)
	c.merge(c.nodes[node].State, raws)
}

// aim makes the next instance of a land in segment 0, so that few instances fill many rounds.
func aim(a *Author) *Author {
	for segmentOf(appspec.InstanceID(a.owner, a.device, a.counter)) != 0 {
		a.counter++
	}
	return a
}

// add returns "" if the owner or the node refuses the instance.
func (c *churn) add(a *Author, node int) string {
	id, raws, err := aim(a).Create(appspec.Spec{Name: "box"})
	if errors.Is(err, ErrQuota) || c.nodes[node].CheckRounds(c.peek(raws)) != nil {
		return ""
	}
	c.submit(node, raws, err)
	c.live[id] = true
	return id
}

func (c *churn) remove(a *Author, node int, id string) {
	raws, err := a.Delete(id)
	c.submit(node, raws, err)
	delete(c.live, id)
	c.deleted = append(c.deleted, id)
}

func (c *churn) cycle(node, times int) {
	a := c.laptop(node)
	for range times {
		if id := c.add(a, node); id != "" {
			c.remove(a, node, id)
		}
	}
}

func (c *churn) compact(node int) [][]byte {
	var answers [][][]byte
	for _, n := range c.nodes {
		answers = append(answers, n.OwnerStatements(pub("olga")))
	}
	raws, err := c.laptop(node).Compact(answers)
	c.submit(node, raws, err)
	return raws
}

func (c *churn) send(from, to int) { c.merge(c.nodes[to].State, c.nodes[from].Held()) }

func (c *churn) heal() {
	for n := range 2 * len(c.nodes) {
		c.send(n%len(c.nodes), (n+1)%len(c.nodes))
	}
}

func (c *churn) requireLive(s *State) {
	var got []string
	for _, spec := range s.View().Instances() {
		got = append(got, spec.ID)
	}
	if want := slices.Sorted(maps.Keys(c.live)); !slices.Equal(got, want) {
		c.t.Fatalf("the live instances are %v, want %v", got, want)
	}
}

// copyIntoRoundZero signs the page of id as a stored page may be: in round 0, with all that its writer saw.
func (c *churn) copyIntoRoundZero(node int, id string) {
	doc, err := appspec.ParseDocID(id)
	c.check(err)
	page := map[appspec.DocID]bool{}
	for _, st := range c.nodes[node].owners[pub("olga")].stmts {
		for _, d := range slices.Concat(st.body.Live, st.body.Dead) {
			if pageOf(d) == pageOf(doc) {
				page[d] = page[d] || slices.Contains(st.body.Dead, d)
			}
		}
	}
	raw, err := c.author("olga", nil).signOwner(bodyOfPage(page))
	c.submit(node, [][]byte{raw}, err)
}

func TestCutoffsNeitherLoseNorReviveAnInstance(t *testing.T) {
	steps := 15
	if testtier.All() {
		steps = 60
	}
	rapid.Check(t, func(t *rapid.T) {
		c := newChurn(t, 3)
		slow := c.laptop(0)
		for range steps {
			node := rapid.IntRange(0, 2).Draw(t, "node")
			a := c.laptop(node)
			if rapid.IntRange(0, 5).Draw(t, "slow") == 5 {
				a, slow = slow, a
			}
			switch step, known := rapid.IntRange(0, 7).Draw(t, "step"), a.Instances(); {
			case step == 0:
				c.cycle(node, 3)
			case step == 1:
				c.send(node, (node+1)%3)
				c.send(node, (node+2)%3)
				c.compact(node)
			case step == 2 || len(known) == 0:
				c.add(a, node)
			case step <= 4:
				c.remove(a, node, rapid.SampledFrom(known).Draw(t, "victim").ID)
			case step == 5:
				c.copyIntoRoundZero(node, known[0].ID)
			case step == 6:
				c.merge(c.nodes[node].State, [][]byte{rapid.SampledFrom(c.raws).Draw(t, "replay")})
			default:
				c.compact(node)
			}
		}
		c.heal()
		late := c.emptyNode()
		for _, n := range append(c.nodes, late) {
			c.merge(n.State, shuffled(t, c.raws))
			c.requireLive(n.State)
		}
		for _, n := range c.nodes {
			if n.Fingerprint() != late.Fingerprint() {
				t.Fatal("the stored statements depend on their order")
			}
		}
	})
}

func TestArbitraryCutoffsMergeInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newChurn(t, 2)
		for range 12 {
			round, page, cutoff := rapid.Uint64Range(0, 4).Draw(t, "round"), map[appspec.DocID]bool{}, &cutoffBody{}
			for n := range byte(3) {
				if v := rapid.Uint64Range(0, 4).Draw(t, "value"); v < max(round, 2) {
					page[appspec.DocID{n}] = v%2 == 1
					cutoff.Keep = append(cutoff.Keep, keptInstance{ID: appspec.DocID{n}, Round: v % max(round, 1)})
				}
			}
			b := bodyOfPage(page)
			if round > 0 && rapid.Bool().Draw(t, "cutoff") {
				b = ownerBody{Cutoff: cutoff}
			}
			body, err := stmt.Marshal(b)
			c.register("olga", stmt.KindOwner, round, 0, body, err)
		}
		for _, n := range c.nodes {
			c.merge(n.State, shuffled(t, c.raws))
		}
		x, y := c.nodes[0].owners[pub("olga")], c.nodes[1].owners[pub("olga")]
		if c.nodes[0].Fingerprint() != c.nodes[1].Fingerprint() || !maps.Equal(x.live, y.live) || !maps.Equal(x.dead, y.dead) {
			t.Fatal("the result depends on the order")
		}
	})
}

func TestMalformedCutoffsAreRefused(t *testing.T) {
	w := newWorld(t)
	for name, b := range map[string]ownerBody{
		"high segment":     {Cutoff: &cutoffBody{Segment: numSegments}},
		"negative segment": {Cutoff: &cutoffBody{Segment: -1}},
		"with a page":      {Cutoff: &cutoffBody{}, Live: []appspec.DocID{{1}}},
		"other segment":    {Cutoff: &cutoffBody{Keep: []keptInstance{{ID: appspec.DocID{255}}}}},
		"later round":      {Cutoff: &cutoffBody{Keep: []keptInstance{{Round: 2}}}},
		"repeated":         {Cutoff: &cutoffBody{Keep: []keptInstance{{}, {}}}},
	} {
		body, err := stmt.Marshal(b)
		if _, err := NewState(w.net, stmt.Key{}, NewModel()).Apply(w.register("olga", stmt.KindOwner, 2, 0, body, err), testNow); !errors.Is(err, stmt.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCompactionWaitsForANodeThatIsCutOff(t *testing.T) {
	c := newChurn(t, 2)
	victim := c.add(c.laptop(0), 0)
	c.heal()
	c.add(c.laptop(1), 1) // only this node knows it
	slow := c.laptop(1)
	c.remove(c.laptop(0), 0, victim)
	c.cycle(0, 3*maxStoredRounds)
	if len(c.compact(0)) > 0 || c.add(c.laptop(0), 0) != "" {
		t.Fatal("the owner compacts without a node, or has no limit meanwhile")
	}
	c.send(0, 1)
	if len(c.compact(0)) == 0 || c.add(c.laptop(0), 0) == "" {
		t.Fatal("the owner does not recover")
	}
	if c.add(slow, 1) != "" {
		t.Error("a node accepts an instance that the cutoff will end")
	}
	c.heal()
	c.requireLive(c.nodes[1].State)
	if !c.nodes[1].View().Deleted(pub("olga"), victim) {
		t.Error("the node has no time to clean up after a deletion")
	}
}

func TestRemovedNodeErasesNothingBecauseOfACutoff(t *testing.T) {
	c := newChurn(t, 1)
	victim, away := c.add(c.laptop(0), 0), c.emptyNode()
	c.merge(away.State, c.raws)
	c.remove(c.laptop(0), 0, victim)
	c.cycle(0, 9)
	c.compact(0)
	c.merge(c.nodes[0].State, away.Held())
	c.merge(away.State, c.nodes[0].Held())
	c.requireLive(c.nodes[0].State)
	if away.Fingerprint() != c.nodes[0].Fingerprint() || away.View().Deleted(pub("olga"), victim) {
		t.Error("the node keeps the instance, or may erase its data")
	}
}

func TestWithheldStatementsDoNotCostAnInstance(t *testing.T) {
	c := newChurn(t, 1)
	c.add(c.laptop(0), 0)
	c.cycle(0, 6)
	c.compact(0)
	c.cycle(0, 3)
	all, cutoffs := c.nodes[0].Held(), 0
	for mask := range 1 << len(all) {
		var shown [][]byte
		for i, raw := range all {
			if mask>>i&1 == 1 {
				shown = append(shown, raw)
			}
		}
		raws, err := c.author("olga", shown).Compact([][][]byte{shown})
		c.check(err)
		honest := c.emptyNode()
		c.merge(honest.State, slices.Concat(all, raws))
		c.requireLive(honest.State)
		cutoffs += len(raws)
	}
	if cutoffs == 0 {
		t.Error("no subset led to a cutoff")
	}
}

func TestRecordAndCountOutlastACutoff(t *testing.T) {
	c := newChurn(t, 1)
	a := c.laptop(0)
	id := c.add(a, 0)
	c.remove(a, 0, id)
	record, err := a.SignRecord(Record{Number: 1, Deleted: true, Spec: appspec.Spec{ID: id, Policy: appspec.Policy{Name: "db"}}})
	c.submit(0, record, err)
	c.cycle(0, 9)
	c.compact(0)
	a = c.laptop(0)
	a.LoadRecords(c.nodes[0].View().RecordStatements(a.owner, ""))
	if isListed := a.state.View().Deleted(a.owner, id); isListed || len(a.DeletedRecords()) != 1 || a.NumDeletions() != 10 {
		t.Errorf("listed: %v; %d records, %d deletions", isListed, len(a.DeletedRecords()), a.NumDeletions())
	}
}

func TestStoredPageInRoundZeroDoesNotKeepADeletedInstanceListed(t *testing.T) {
	c := newChurn(t, 1)
	id := c.add(c.laptop(0), 0)
	c.copyIntoRoundZero(0, id)
	c.remove(c.laptop(0), 0, id)
	c.cycle(0, 9)
	if len(c.compact(0)) == 0 || len(c.nodes[0].owners[pub("olga")].live) > 0 {
		t.Error("the instance still counts against MaxInstances")
	}
}

func TestConcurrentWritersCannotCloseAnOwnerWithRounds(t *testing.T) {
	c := newChurn(t, 2)
	for range maxOwnerStatements {
		c.add(c.laptop(1), 0) // none sees another's page
	}
	c.requireLive(c.nodes[0].State)
	if c.add(c.laptop(0), 0) == "" || len(c.nodes[0].owners[pub("olga")].stmts) != 3 {
		t.Errorf("the next writer leaves %d statements", len(c.nodes[0].owners[pub("olga")].stmts))
	}
}

// Package statesync has this test in full size.
func TestStateStaysBoundedOverManyRounds(t *testing.T) {
	c := newChurn(t, 1)
	c.add(c.laptop(0), 0)
	c.most.roundZero = 2 // apps fill it first
	var sizes []int64
	for range 50 {
		c.cycle(0, 4)
		c.compact(0)
		sizes = append(sizes, c.nodes[0].StoredBytes(0))
	}
	c.requireLive(c.nodes[0].State)
	if len(c.deleted) != 200 || slices.Max(sizes)*10 > sizes[4]*12 {
		t.Errorf("%d deletions, sizes %v", len(c.deleted), sizes)
	}
}

func TestLateDeletionOutlastsTheCutoffThatKeepsItsInstance(t *testing.T) {
	c := newChurn(t, 1)
	id := c.add(c.laptop(0), 0)
	slow := c.laptop(0)
	c.cycle(0, 6)
	c.compact(0)
	c.remove(slow, 0, id)
	c.requireLive(c.nodes[0].State)
	c.cycle(0, 6)
	c.compact(0)
	c.merge(c.nodes[0].State, c.raws)
	c.requireLive(c.nodes[0].State)
}

func TestNodeThatHidesAllOthersCannotEndAnApp(t *testing.T) {
	const honest, hostile = 0, 1
	c := newChurn(t, 2)
	c.most.roundZero = fullRoundZero
	app := c.add(c.laptop(honest), honest)
	for range 20 {
		a := c.laptop(hostile)
		id, raws, err := aim(a).Create(appspec.Spec{Name: "box", Labels: map[string]string{TasksLabel: "1"}})
		c.submit(hostile, raws, err)
		c.remove(a, hostile, id)
		raws, err = a.Compact([][][]byte{c.nodes[hostile].OwnerStatements(a.owner)})
		c.submit(hostile, raws, err)
	}
	c.send(hostile, honest)
	a := c.laptop(honest)
	if first, left := a.state.owners[a.owner].segments()[0].first, a.Instances(); first < 3 || len(left) != 1 || left[0].ID != app {
		t.Errorf("the cutoff of round %d leaves %d instances; want a late round, and the app", first, len(left))
	}
}
