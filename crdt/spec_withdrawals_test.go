package crdt

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

const annsKey = "ssh-ed25519 AAAAC3 ann"

func openSpec() appspec.Spec {
	return appspec.Spec{
		Name: "box", SSHKeys: []string{"olga", annsKey, "bob"}, Delegates: []stmt.Key{pub("ci")},
		Phase:   appspec.PhaseRunning,
		Expose:  []string{"80/tcp public", "5432/tcp public"},
		Domains: []string{"old.test port=80"},
	}
}

func setPhase(p appspec.Phase) func(*appspec.Spec) { return func(s *appspec.Spec) { s.Phase = p } }
func setPorts(ports ...string) func(*appspec.Spec) { return func(s *appspec.Spec) { s.Expose = ports } }
func removeOldDomain(s *appspec.Spec)              { s.Domains = s.Domains[1:] }
func removeDelegates(s *appspec.Spec)              { s.Delegates = nil }

func removeSSHKey(key string) func(*appspec.Spec) {
	return func(s *appspec.Spec) {
		s.SSHKeys = slices.DeleteFunc(s.SSHKeys, func(k string) bool { return k == key })
	}
}

func describeOpenings(s appspec.Spec) string {
	return fmt.Sprint(s.Phase, s.Expose, slices.Contains(s.Domains, openSpec().Domains[0]), s.SSHKeys, s.Delegates, s.Replicate, s.Labels, len(s.Unknown))
}

func TestASplitReopensNothing(t *testing.T) {
	type change = func(*appspec.Spec)
	stop, start, hideDatabase := setPhase(appspec.PhaseStopped), setPhase(appspec.PhaseRunning), setPorts("80/tcp public", "5432/tcp")
	keepCopies := func(s *appspec.Spec) {
		s.Replicate, s.Labels = appspec.ReplicateSync, map[string]string{copiesLabel: "kept"}
	}
	for name, tt := range map[string]struct {
		loser, winner []change
		want          []change // in a network without a split
	}{
		"a stop":                        {[]change{stop}, nil, []change{stop}},
		"a stop and a start":            {[]change{stop, start}, nil, nil},
		"a stop in a root":              {[]change{stop, addDomain}, nil, []change{stop}},
		"a start after such a root":     {[]change{stop, addDomain, start}, nil, nil},
		"a stop on both sides":          {[]change{stop}, []change{stop, start}, nil},
		"a private port":                {[]change{hideDatabase}, nil, []change{hideDatabase}},
		"a removed port":                {[]change{setPorts("80/tcp public")}, nil, []change{hideDatabase}},
		"a site that moves":             {[]change{setPorts("8080/tcp public")}, nil, []change{hideDatabase}},
		"a port on each side":           {[]change{hideDatabase}, []change{setPorts("80/tcp", "5432/tcp public")}, []change{setPorts("80/tcp", "5432/tcp")}},
		"a domain":                      {[]change{removeOldDomain}, nil, []change{removeOldDomain}},
		"a domain that a ship removes":  {[]change{func(s *appspec.Spec) { s.Domains[0] += formerOption + "2.7" }}, nil, []change{removeOldDomain}},
		"an SSH key with a new comment": {[]change{removeSSHKey(annsKey)}, []change{func(s *appspec.Spec) { s.SSHKeys[1] += "@home" }}, []change{removeSSHKey(annsKey)}},
		"an SSH key on each side":       {[]change{removeSSHKey(annsKey)}, []change{removeSSHKey("bob")}, []change{removeSSHKey(annsKey), removeSSHKey("bob")}},
		"a delegate":                    {[]change{removeDelegates}, nil, []change{removeDelegates}},
		"the beginning of copies":       {[]change{keepCopies}, nil, []change{keepCopies}},
		"roots and other changes":       {[]change{hideDatabase, removeOldDomain, stop}, nil, []change{hideDatabase, removeOldDomain, stop}},
	} {
		t.Run(name, rapid.MakeCheck(func(t *rapid.T) {
			w := newWorld(t)
			w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner, Budget: rapid.SampledFrom([]uint64{0, DefaultBudget}).Draw(t, "budget")})
			id, want := w.createSpec(w.author("olga", nil), openSpec()), openSpec()
			nodes := splitAndHeal(t, w, id, [][]change{tt.loser, append(slices.Clone(tt.winner), addDomain, addDomain, addDomain)})
			expect := func(node *State) {
				if s, _ := node.View().Instance(id); describeOpenings(s) != describeOpenings(want) {
					t.Fatalf("want %s, got %s", describeOpenings(want), describeOpenings(s))
				}
			}
			for _, c := range tt.want {
				c(&want)
			}
			for _, node := range nodes {
				expect(node)
			}
			// The owner's next change joins the sides, and it can open everything again.
			for _, next := range []change{func(s *appspec.Spec) { s.Restart++ }, func(s *appspec.Spec) { *s = openSpec() }} {
				next(&want)
				w.keep(w.author("olga", nodes[0].OwnerStatements(pub("olga"))).Set(id, next))
				applyAll(nodes[0], shuffled(t, w.raws))
				expect(nodes[0])
				if len(nodes[0].docs.get(mustDocID(t, id)).rivals) > 0 {
					t.Fatal("a rival is left")
				}
			}
		}))
	}
}

func mustDocID(t interface{ Fatal(...any) }, id string) appspec.DocID {
	doc, err := appspec.ParseDocID(id)
	if err != nil {
		t.Fatal(err)
	}
	return doc
}

func TestRivalsAreIndependentOfOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.admit("olga", stmt.RoleOwner)
		spec := openSpec()
		for n := range maxMarks + 20 {
			spec.SSHKeys = append(spec.SSHKeys, fmt.Sprint(n))
		}
		id := w.createSpec(w.author("olga", nil), spec)
		first := len(w.raws)
		for range rapid.IntRange(1, maxMarkRivals+1).Draw(t, "changes") {
			known := w.raws[:rapid.IntRange(first, len(w.raws)).Draw(t, "known")]
			from := rapid.IntRange(0, 40).Draw(t, "from")
			w.keep(w.author("olga", known).Set(id, rapid.SampledFrom([]func(*appspec.Spec){
				setPhase(appspec.PhaseStopped), setPhase(appspec.PhaseRunning), addDomain, setPorts("80/tcp"), setPorts("80/tcp public"), removeDelegates,
				func(s *appspec.Spec) { s.SSHKeys = s.SSHKeys[:min(from, len(s.SSHKeys))] },
			}).Draw(t, "change")))
		}
		a, b := w.state(), w.state()
		applyAll(a, w.raws)
		applyAll(b, shuffled(t, w.raws))
		if a.currentIndex().totalDigest() != b.currentIndex().totalDigest() || render(a.View()) != render(b.View()) {
			t.Fatalf("the nodes differ:\n%s\n%s", render(a.View()), render(b.View()))
		}
	})
}

func TestNodesAgreeOnTheRivalsOfTooManySides(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, spec, sides := newWorld(t), openSpec(), [][]func(*appspec.Spec){{addDomain}}
		w.admit("olga", stmt.RoleOwner)
		for n := range maxMarkRivals + 2 {
			spec.Expose = append(spec.Expose, fmt.Sprint(n+1, "/udp public"))
			sides = append(sides, []func(*appspec.Spec){func(s *appspec.Spec) { s.Expose = slices.Delete(s.Expose, n+2, n+3) }})
		}
		id := w.createSpec(w.author("olga", nil), spec)
		nodes := splitAndHeal(t, w, id, sides)
		for _, node := range nodes {
			if n := len(node.docs.get(mustDocID(t, id)).rivals); n != maxMarkRivals || render(node.View()) != render(nodes[0].View()) {
				t.Fatalf("%d rivals in\n%s\nbeside\n%s", n, render(node.View()), render(nodes[0].View()))
			}
		}
	})
}

func TestOneSideMayWithdrawAsManyOpeningsAsThereAreMarks(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, spec := newWorld(t), appspec.Spec{Name: "box"}
		w.admit("olga", stmt.RoleOwner)
		var closings []func(*appspec.Spec)
		for n := range maxMarks {
			spec.Expose = append(spec.Expose, fmt.Sprint(n+1, "/udp public"))
			if n%8 == 0 {
				closings = append(closings, func(s *appspec.Spec) { s.Expose = s.Expose[8:] })
			}
		}
		for _, node := range splitAndHeal(t, w, w.createSpec(w.author("olga", nil), spec), [][]func(*appspec.Spec){closings, slices.Repeat([]func(*appspec.Spec){addDomain}, len(closings)+1)}) {
			if s := node.View().InstancesOf(pub("olga"))[0]; len(s.Expose) != maxMarks || len(listOpenings(&s)) != 1+len(s.Domains) {
				t.Fatalf("ports are public: %q", s.Expose)
			}
		}
	})
}

func TestAStopThatHoldsIsNotReportedAsOmitted(t *testing.T) {
	for want, change := range map[string]func(*appspec.Spec){"[]": setPhase(appspec.PhaseStopped), "[expose]": setPorts()} {
		w, _, _ := splitOnce(t, change)
		node, last := w.state(), len(w.raws)-1
		node.queueOmissions = true
		applyAll(node, slices.Concat(w.raws[:last-2], w.raws[last:], w.raws))
		var keys []string
		for _, x := range node.omitted {
			st, err := stmt.Reread(x.Raw)
			if err != nil {
				t.Fatal(err)
			}
			o, err := OmissionOf(st, time.Time{})
			if err != nil {
				t.Fatal(err)
			}
			keys = append(keys, lists.Map(o.Ops, func(op appspec.Op) string { return op.Key })...)
		}
		if fmt.Sprint(keys) != want {
			t.Errorf("want %s, got %s", want, keys)
		}
	}
}

// splitOnce returns a node that knows a change of openSpec, and a concurrent root that has beaten it.
func splitOnce(t *testing.T, lost func(*appspec.Spec)) (w *world, node *State, id string) {
	w = newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	olga := w.author("olga", nil)
	id = w.createSpec(olga, openSpec())
	other := w.author("olga", w.raws)
	w.keep(other.Set(id, addDomain))
	w.keep(other.Set(id, addDomain))
	w.keep(olga.Set(id, lost))
	return w, w.merged(), id
}

func checkRivals(t *testing.T, node *State, raw []byte) error {
	st, err := stmt.Verify(raw, node.network)
	if err != nil {
		t.Fatal(err)
	}
	return Local{node}.CheckRivals([]*stmt.Statement{st})
}

func TestAFallbackBringsNoOpeningBack(t *testing.T) {
	ship := func(s *appspec.Spec) {
		previous := s.Clone()
		s.Restart++
		if err := s.SetFallback(&previous, nil, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	w, spec := newWorld(t), openSpec()
	w.admit("olga", stmt.RoleOwner)
	spec.Pack = fallbackPack
	id := w.createSpec(w.author("olga", nil), spec)
	olga, other := w.author("olga", w.raws), w.author("olga", w.raws)
	w.keep(olga.Set(id, setPorts("80/tcp")))
	w.keep(other.Set(id, ship))
	w.keep(other.Set(id, addDomain))
	s, _ := w.merged().View().Instance(id)
	if previous, has := s.Previous(); !has || !slices.Equal(previous.Expose, []string{"80/tcp", "5432/tcp"}) {
		t.Errorf("want a fallback without public ports, got %+v", s.Fallback)
	}
}

func TestADelegateCannotOverruleARival(t *testing.T) {
	w, _, id := splitOnce(t, setPhase(appspec.PhaseStopped))
	ci := w.delegate("ci", "olga", w.raws)
	if _, err := ci.Set(id, setPhase(appspec.PhaseRunning)); !errors.Is(err, ErrNotOwner) {
		t.Errorf("a start without effect: %v", err)
	}
	w.keep(ci.Set(id, func(s *appspec.Spec) { s.Replicas = 2 }))
	w.keep(w.author("olga", w.raws).Set(id, func(*appspec.Spec) {}))
	w.keep(w.delegate("ci", "olga", w.raws).Set(id, setPhase(appspec.PhaseRunning)))
	w.keep(w.author("olga", w.raws).Set(id, addDomain))
	if s, _ := w.merged().View().Instance(id); s.Phase != appspec.PhaseRunning || s.Replicas != 2 {
		t.Errorf("after the owner has joined the sides: %+v", s)
	}
}

func TestAWithdrawnDelegateChangesNothing(t *testing.T) {
	w, node, id := splitOnce(t, removeDelegates)
	if _, err := w.delegate("ci", "olga", w.raws).Set(id, setPhase(appspec.PhaseStopped)); !errors.Is(err, stmt.ErrAuthority) {
		t.Errorf("its Author: %v", err)
	}
	unaware, err := w.delegate("ci", "olga", w.raws[:len(w.raws)-1]).Set(id, setPhase(appspec.PhaseStopped))
	if err != nil {
		t.Fatal(err)
	}
	if err := checkRivals(t, node, unaware[0]); !errors.Is(err, stmt.ErrAuthority) {
		t.Errorf("a node: %v", err)
	}
}

func TestAClientRepeatsAChangeThatWouldOnlyBeARival(t *testing.T) {
	for name, change := range map[string]func(*appspec.Spec){"a change": setPorts(), "a root": onHosts("b")} {
		t.Run(name, func(t *testing.T) {
			w, all, _ := splitOnce(t, change)
			last, node := len(w.raws)-1, w.state()
			applyAll(node, w.raws[:last])
			if err := checkRivals(t, node, w.raws[last]); !errors.Is(err, ErrStale) {
				t.Errorf("got %v", err)
			}
			if err := checkRivals(t, all, w.raws[last]); err != nil {
				t.Errorf("a stored statement: %v", err)
			}
		})
	}
}

func TestASplitKeepsAStricterGrant(t *testing.T) {
	w, olga, id := confidentialWorld(t)
	other := w.author("olga", w.raws)
	w.keep(olga.Set(id, func(s *appspec.Spec) { s.Grant = new(*s.Grant); s.Grant.Chips = [][]byte{{7}} }))
	for n := range uint64(2) {
		w.keep(other.Set(id, func(s *appspec.Spec) { s.Grant = s.Grant.WithSlot(appspec.SlotGrant{Rewinds: n + 1}) }))
	}
	if s, _ := w.merged().View().Instance(id); len(s.Grant.Chips) != 1 || s.Grant.Slot(0).Rewinds != 2 {
		t.Errorf("a side has lost its change: %v", s.Grant)
	}
}

func TestMarksTakeNoKeyFromAFullSpec(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	id := w.createSpec(olga, appspec.Spec{Name: "box"})
	fill := func(keys int) func(*appspec.Spec) {
		return func(s *appspec.Spec) {
			s.Env = map[string]string{}
			for n := range keys - 2 { // beside the name and the generation
				s.Env[fmt.Sprint("V", n)] = "1"
			}
		}
	}
	for _, change := range []func(*appspec.Spec){setPhase(appspec.PhaseStopped), fill(MaxOps - 1), addNoKey, setPhase(appspec.PhaseRunning), fill(MaxOps), addNoKey} {
		w.keep(olga.Set(id, change))
	}
	if s, _ := w.merged().View().Instance(id); s.Phase != appspec.PhaseRunning || len(s.Env) != MaxOps-2 {
		t.Errorf("got %+v", s)
	}
}

// addNoKey is a change that needs a root.
func addNoKey(s *appspec.Spec) { s.Delegates = append(s.Delegates, pub(fmt.Sprint(len(s.Delegates)))) }
