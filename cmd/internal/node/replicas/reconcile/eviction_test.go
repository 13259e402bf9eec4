package reconcile

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/rootnode"
)

// vouch signs the owner's vouch for m, or its withdrawal.
func (o *owner) vouch(m *machine, withdrawn bool) {
	old, _ := m.state.View().VouchesBy(o.a.Owner()).For(m.key)
	raw, err := crdt.SignVouch(keyOf(200), network, appspec.Vouch{Node: m.key, Withdrawn: withdrawn, Seq: old.Seq + 1})
	must(o.t, err)
	o.submit(m, [][]byte{raw})
}

func TestOnlyAProhibitionCutsAStopShort(t *testing.T) {
	other := stmt.KeyOf(keyOf(2))
	stop := func(m *machine, o *owner) { o.set(m, func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped }) }
	remove := func(m *machine, o *owner) {
		raws, err := o.a.Delete(o.id)
		if err != nil {
			m.t.Fatal(err)
		}
		o.submit(m, raws)
	}
	leave := func(m *machine, o *owner) {
		o.set(m, func(s *appspec.Spec) { s.Operators, s.Leaving = []stmt.Key{other, o.a.Owner()}, []stmt.Key{m.key} })
		o.vouch(m, true)
		synctest.Wait()
		o.set(m, func(s *appspec.Spec) { s.Leaving = nil })
	}
	for _, tt := range []struct {
		name  string
		event func(*machine, *owner)
		isCut bool
	}{
		{"a withdrawn vouch", func(m *machine, o *owner) { o.vouch(m, true) }, true},
		{"a vouch that is withdrawn during a stop", func(m *machine, o *owner) { stop(m, o); synctest.Wait(); o.vouch(m, true) }, true},
		{"a refusal", func(m *machine, _ *owner) { m.refuses.Store(true) }, true},
		{"an owner that is no longer accepted", func(m *machine, _ *owner) { m.rejects.Store(true) }, true},
		{"a withdrawal that is undone in time", func(m *machine, o *owner) { o.vouch(m, true); synctest.Wait(); o.vouch(m, false) }, false},
		{"a refusal after the deletion", func(m *machine, o *owner) { remove(m, o); synctest.Wait(); m.refuses.Store(true) }, true},
		{"a deletion", remove, false},
		{"a stop", stop, false},
		{"a restart", func(m *machine, o *owner) { o.set(m, func(s *appspec.Spec) { s.Restart++ }) }, false},
		{"other hosts", func(m *machine, o *owner) { o.set(m, func(s *appspec.Spec) { s.Operators = []stmt.Key{other} }) }, false},
		{"the end of leaving, without a vouch", leave, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, l := newHub(), newLibrary()
				m := &machine{t: t, hub: h, lib: l, dir: t.TempDir(), n: 1, key: stmt.KeyOf(keyOf(1)), shelf: newFakeStore(l)}
				m.clock.booted = time.Now().Add(-time.Hour)
				m.start()
				t.Cleanup(m.kill)
				m.lingers.Store(true)
				o := ship(t, m, l.add("one", rootnode.RunConfig{}), 1)
				o.vouch(m, false)
				o.set(m, func(s *appspec.Spec) { s.Operators = []stmt.Key{o.a.Owner()} })
				o.waitReady(m, 1)
				tt.event(m, o)
				m.rec.Kick()
				stopsAfter := func(d time.Duration) bool {
					<-time.After(d)
					return slices.ContainsFunc(m.vms.List(), func(vm vmspec.Status) bool { return vm.Phase == vmspec.Stopping })
				}
				if !stopsAfter(evictionGrace - evictionRetry) {
					t.Fatalf("the guest gets no time to shut down: %+v", m.vms.List())
				}
				if stopsAfter(time.Second) == tt.isCut || stopsAfter(time.Minute) == tt.isCut {
					t.Errorf("the stop should be cut short: %v; the VMs are %+v", tt.isCut, m.vms.List())
				}
			})
		})
	}
}

// No standby can take over while the VM runs.
func TestAHostThatIsDroppedEvictsAReplicaWithCopies(t *testing.T) {
	r, w := &Reconciler{}, world.World{MayRun: func(*appspec.Spec, stmt.Key) bool { return false }}
	if !r.mustEvict(w, &appspec.Spec{Operators: []stmt.Key{{2}}, Replicate: appspec.ReplicateSync}, true) {
		t.Error("it keeps its whole stop timeout")
	}
}
