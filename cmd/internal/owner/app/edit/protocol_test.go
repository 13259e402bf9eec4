package edit_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// mixedSwarm is a private network in the middle of its upgrade. An older form has signed its instance web.
type mixedSwarm struct {
	*clienttest.Node
	client       *client.Client
	newer, older clienttest.Member
	web          api.Instance
}

func newMixedSwarm(t *testing.T) mixedSwarm {
	n := clienttest.NewNode(t)
	n.IsPrivate.Store(true)
	s := mixedSwarm{Node: n, newer: n.Join("paris", clienttest.NodeKey), older: n.Join("berlin", clienttest.Key(7))}
	s.older.Downgrade()
	s.client, s.web = n.Dial(), n.AddInstance("web")
	return s
}

func (s mixedSwarm) sign(change func(*appspec.Spec)) error {
	return edit.Spec(s.T.Context(), s.client, s.web, change)
}

func (s mixedSwarm) mustSign(change func(*appspec.Spec)) {
	s.T.Helper()
	if err := s.sign(change); err != nil {
		s.T.Fatal(err)
	}
}

func (s mixedSwarm) spec() appspec.Spec { return s.Instances()[0] }

const otherPack = "bafyreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"

func setOtherPack(s *appspec.Spec) { s.Pack = otherPack }

func TestOnlyANewReleaseNeedsTheProtocolNumber(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change    func(*appspec.Spec)
		isRelease bool
	}{
		"pack":     {setOtherPack, true},
		"variable": {func(s *appspec.Spec) { s.Env = map[string]string{"A": "1"} }, true},
		"memory":   {func(s *appspec.Spec) { s.MemoryBytes = 1 << 30 }, true},
		"nothing":  {func(*appspec.Spec) {}, false},
		"stop":     {func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped }, false},
		"restart":  {func(s *appspec.Spec) { s.Restart++ }, false},
		"scale":    {func(s *appspec.Spec) { s.Replicas = 2 }, false},
		"backups":  {func(s *appspec.Spec) { s.Backups = appspec.Backups{Seconds: 60} }, false},
		"restore": {func(s *appspec.Spec) {
			s.Restores, s.DiskBytes = map[int]appspec.Restore{0: {ID: "upload"}}, 2<<30
			s.NameDisk("restored")
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newMixedSwarm(t)
			before := s.spec()
			err := s.sign(c.change)
			if c.isRelease {
				text := fmt.Sprint(client.Explain(err))
				for _, want := range []string{"web", "berlin (version bac285a6)", "nothing was changed", "form node upgrade"} {
					if !errors.Is(err, client.ErrOutdated) || !strings.Contains(text, want) || s.spec().Generation != before.Generation {
						t.Fatalf("want a refusal with %q, got %s", want, text)
					}
				}
				s.Dead.Store(s.older.Key, true)
				err = s.sign(c.change)
			}
			if needs := place.ProtocolIn(s.spec().Labels); err != nil || (needs == nodelabel.Protocol) != c.isRelease {
				t.Errorf("the spec needs protocol %d: %v", needs, err)
			}
		})
	}
}

func TestWhichOlderNodesHoldUpARelease(t *testing.T) {
	t.Parallel()
	changeOlder := func(change func(*crdt.Node)) func(mixedSwarm) {
		return func(s mixedSwarm) { s.older.ChangeRecord(change) }
	}
	open := func(s mixedSwarm) { s.IsPrivate.Store(false) }
	die := func(s mixedSwarm) { s.Dead.Store(s.older.Key, true) }
	run := func(s mixedSwarm) { s.older.Publish(s.web.ID, crdt.Claim{Phase: crdt.ClaimRunning}) }
	takeOver := func(s mixedSwarm) { s.newer.Publish(s.web.ID, crdt.Claim{Phase: crdt.ClaimRunning, Generation: 1}) }
	label := func(name, value string) func(mixedSwarm) {
		return func(s mixedSwarm) {
			s.mustSign(func(spec *appspec.Spec) { spec.Labels = map[string]string{name: value} })
		}
	}
	addVolumes := label(nodelabel.Volumes, nodelabel.VolumesKept)
	addCopies := func(s mixedSwarm) { s.mustSign(func(spec *appspec.Spec) { spec.Replicate = appspec.ReplicateSync }) }
	nameNewer := func(s mixedSwarm) { s.mustSign(func(spec *appspec.Spec) { spec.Operators = []stmt.Key{s.newer.Key} }) }
	toARM := changeOlder(func(n *crdt.Node) { n.Labels[place.ArchLabel] = "arm64" })
	operate := func(s mixedSwarm) {
		operators, err := stmt.SignOperators(clienttest.Key(7), clienttest.Network, []stmt.Key{s.web.Owner})
		if err != nil {
			s.T.Fatal(err)
		}
		s.older.ChangeRecord(func(n *crdt.Node) { n.Operators = operators })
	}
	type steps = []func(mixedSwarm)
	for name, c := range map[string]struct {
		steps   steps
		holdsUp bool
	}{
		"live":                      {nil, true},
		"draining":                  {steps{func(s mixedSwarm) { s.older.Drain() }}, true},
		"too small":                 {steps{changeOlder(func(n *crdt.Node) { n.Total.Memory = 1 << 20 })}, true},
		"witness":                   {steps{changeOlder(func(n *crdt.Node) { n.Labels[nodelabel.Witness] = nodelabel.WitnessVotes })}, false},
		"closed to the owner":       {steps{changeOlder(func(n *crdt.Node) { n.Labels[nodelabel.Accept] = nodelabel.AcceptOf(false, nil) })}, false},
		"not named":                 {steps{nameNewer}, false},
		"without a required label":  {steps{label("disk", "ssd")}, false},
		"other processor":           {steps{toARM}, false},
		"other processor, standby":  {steps{toARM, addCopies}, true},
		"dead":                      {steps{die}, false},
		"dead, and taken over":      {steps{addVolumes, run, die, takeOver}, false},
		"dead, with the only data":  {steps{addVolumes, run, die}, true},
		"dead, and no longer named": {steps{addVolumes, run, die, nameNewer}, false},
		"stranger":                  {steps{open}, false},
		"the owner's, in the open":  {steps{open, operate}, true},
		"stranger, and no other":    {steps{open, func(s mixedSwarm) { s.newer.ChangeRecord(func(n *crdt.Node) { n.Total.Memory = 0 }) }}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newMixedSwarm(t)
			for _, step := range c.steps {
				step(s)
			}
			if err := s.sign(setOtherPack); c.holdsUp && !errors.Is(err, client.ErrOutdated) || !c.holdsUp && err != nil {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestProtocolLabelStaysAndIsNoPartOfARelease(t *testing.T) {
	t.Parallel()
	s := newMixedSwarm(t)
	s.Dead.Store(s.older.Key, true)
	s.mustSign(setOtherPack)
	signed := s.spec()
	bare := signed
	bare.Labels = nil
	if bare.ReleaseID() != signed.ReleaseID() || len(release.Diff(bare, signed)) > 0 {
		t.Errorf("the label makes another release: %v", release.Diff(bare, signed))
	}
	s.Dead.Delete(s.older.Key)
	s.mustSign(func(spec *appspec.Spec) { spec.Labels = nil })
	if now := s.spec(); now.Generation != signed.Generation || place.ProtocolIn(now.Labels) != nodelabel.Protocol {
		t.Errorf("an edit without the label has signed generation %d with %v", now.Generation, now.Labels)
	}
}

func TestAnyChangeNeedsItsHostsAboveTheFloor(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	stop := func() error {
		return edit.Spec(t.Context(), p.Client, p.Instance(p.Client, p.ID), func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	}
	p.Join("bystander", clienttest.Key(11)).FallBelowFloor()
	p.B.FallBelowFloor()
	if err := stop(); !errors.Is(err, client.ErrOutdated) || !strings.Contains(err.Error(), "0381f0be") {
		t.Errorf("with a copy on such a node: %v", err)
	}
	p.Dead.Store(p.B.Key, true)
	if err := stop(); err != nil {
		t.Errorf("once that node is dead: %v", err)
	}
}
