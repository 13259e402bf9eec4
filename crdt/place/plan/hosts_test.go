package plan

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func (c *cluster) keysOf(ids ...int) (keys []stmt.Key) {
	for _, id := range ids {
		keys = append(keys, c.node(id).key)
	}
	return keys
}

func (c *cluster) wantServing(t *testing.T, id string, want ...int) {
	t.Helper()
	if got := c.serving(id); !slices.Equal(slices.Sorted(slices.Values(got)), want) || len(c.bad) > 0 {
		t.Fatalf("%s is served by %v, want %v; %v\n%s", id, got, want, c.bad, c.log.String())
	}
}

// setTerms publishes an operator's terms, and makes the node follow them.
func (n *simNode) setTerms(terms nodelabel.Terms) {
	maps.DeleteFunc(n.reg.Labels, func(k, _ string) bool { return strings.HasPrefix(k, "formd.refuses") })
	n.reg.Labels = maps.Clone(n.reg.Labels)
	maps.Copy(n.reg.Labels, terms.Labels())
	n.refuses = func(s *appspec.Spec) (string, bool) { return nodelabel.RefusalIn(n.reg.Labels, s) }
}

func TestABoastAttractsNoReplicaUntilTheOwnerVouchesForIt(t *testing.T) {
	c := newCluster(2)
	c.tick, c.hysteresis = time.Second, 5*time.Second
	ids := []string{"a", "b", "c", "d"}
	for _, id := range ids {
		c.ship(id, 2, "p")
	}
	c.run(time.Minute)
	liar := c.add(3)
	liar.reg.Total = crdt.Resources{CPUs: 2048, Memory: 4 << 40, Disk: 1 << 46}
	if moves, _ := c.moved(5*time.Minute, time.Second); moves > 0 {
		t.Fatalf("%d replicas have moved\n%s", moves, c.log.String())
	}
	for _, id := range ids {
		c.change(id, "has a vouch", func(s *appspec.Spec) {
			s.Vouches = []appspec.Vouches{{By: s.Owner, List: []appspec.Vouch{{Node: liar.key}}, Sum: stmt.ID{1}}}
		})
	}
	if _, to := c.moved(5*time.Minute, time.Second); to[3] != len(ids) {
		t.Errorf("with a vouch, the moves are %v", to)
	}
}

func TestAFormerHostServesUntilItsSuccessorIsReady(t *testing.T) {
	c := newCluster(3)
	c.ship("web", 1, "p")
	c.change("web", "names n1", func(s *appspec.Spec) { s.Operators = c.keysOf(1) })
	c.run(time.Minute)
	c.wantServing(t, "web", 1)
	c.change("web", "names n2", func(s *appspec.Spec) { s.Operators, s.Leaving = c.keysOf(2), c.keysOf(1) })
	for range 4 * 60 {
		c.run(c.tick)
		spec := c.specs["web"]
		ready := slices.ContainsFunc(c.nodes, func(n *simNode) bool { return n.claims[Slot{"web", 0}].Ready })
		if awaited := c.world(c.node(3)).StillLeaving(&spec); !ready || len(awaited) == 0 && !c.node(2).claims[Slot{"web", 0}].Ready {
			t.Fatalf("at %v: ready is %v, and the awaited hosts are %v\n%s", c.now, ready, awaited, c.log.String())
		}
	}
	c.wantServing(t, "web", 2)
	if spec := c.specs["web"]; len(c.world(c.node(3)).StillLeaving(&spec)) > 0 {
		t.Error("n1 is still awaited")
	}
}

func TestARefusedReplicaMovesAndNoOtherDoes(t *testing.T) {
	c := newCluster(2)
	c.ship("spam", 1, "p")
	c.ship("blog", 2, "p")
	c.run(time.Minute)
	host := c.holder("spam", 0)
	blog := c.node(host).vms[appspec.VMID("blog", slices.Index(c.serving("blog"), host))]
	c.node(host).setTerms(nodelabel.Terms{Refusals: []nodelabel.Refusal{{Owner: stmt.Key{99}, Instance: "spam", Reason: "it sends spam"}}})
	c.run(c.tick)
	if vm := c.node(host).vms[appspec.VMID("spam", 0)]; vm != nil && vm.run {
		t.Fatal("the refused VM still runs")
	}
	c.run(time.Minute)
	c.wantServing(t, "spam", 3-host)
	c.wantServing(t, "blog", 1, 2)
	if blog.boots != 1 || len(c.node(host).claims) != 1 {
		t.Errorf("the other VM has booted %d times, and the node has the claims %v", blog.boots, c.node(host).claims)
	}
}

func TestRefusedVolumesStayAndNoNodeStartsEmpty(t *testing.T) {
	c := withVolumes(3, 1)
	home := c.node(c.holder("db", 0))
	home.setTerms(nodelabel.Terms{Refusals: []nodelabel.Refusal{{Owner: stmt.Key{99}, Reason: "unpaid\x1b[2J"}}})
	c.run(20 * time.Minute)
	c.wantServing(t, "db", 0)
	spec := c.specs["db"]
	word, reason := Status(c.world(c.node(home.id%3+1)), &spec)
	if vm := home.vms[appspec.VMID("db", 0)]; vm == nil || vm.run || word != Failure || !strings.HasSuffix(reason, "refuses it: unpaid [2J") || home.claims[Slot{"db", 0}].Why().Code != codes.Refused {
		t.Fatalf("%s: %q; the VM is %+v", word, reason, vm)
	}
	home.setTerms(nodelabel.Terms{})
	c.run(time.Minute)
	c.wantServing(t, "db", home.id)
}

func TestLimitsLeaveRoomForTheOperatorAndForOtherOwners(t *testing.T) {
	c := newCluster(1)
	greedy, modest, operator := stmt.Key{50}, stmt.Key{51}, stmt.Key{52}
	c.node(1).setTerms(nodelabel.Terms{Reserve: crdt.Resources{Memory: 1 << 30}, PerOwner: stmt.Quota{Memory: 2 << 30}, Operators: []stmt.Key{operator}})
	for _, step := range []struct {
		owner stmt.Key
		runs  int // of five instances with 512 MiB, on 4 GiB
		why   string
	}{{greedy, 4, "operator allows one owner"}, {modest, 2, "reserved for its operator"}, {operator, 2, "memory"}} {
		var ids []string
		for k := range 5 {
			ids = append(ids, fmt.Sprint("i", step.owner[0], k))
			c.ship(ids[k], 1, "p")
			c.change(ids[k], "has an owner", func(s *appspec.Spec) { s.Owner = step.owner })
		}
		c.run(time.Minute)
		waiting := slices.DeleteFunc(ids, func(id string) bool { return c.holder(id, 0) != 0 })
		if len(waiting) != 5-step.runs {
			t.Fatalf("of owner %d, %v wait\n%s", step.owner[0], waiting, c.log.String())
		}
		spec := c.specs[waiting[0]]
		if _, reason := Status(c.world(c.node(1)), &spec); !strings.Contains(reason, step.why) {
			t.Errorf("owner %d reads: %s", step.owner[0], reason)
		}
	}
}

// Each member signs a node of 4 TiB, a vouch for it, a claim that it runs the replica, and an instance. The
// host accepts only its own owner.
func TestTenThousandMembersMoveNoReplicaThatNamesItsHosts(t *testing.T) {
	members := 200
	if testtier.All() {
		members = 10_000
	}
	keyOf := func(n int) ed25519.PrivateKey {
		seed := sha256.Sum256(fmt.Append(nil, n))
		return ed25519.NewKeyFromSeed(seed[:])
	}
	const pack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
	network, owner, host := stmt.NetworkID{1}, keyOf(-1), keyOf(-2)
	state := crdt.NewState(network, stmt.Key{}, crdt.NewModel())
	apply := func(raws [][]byte, err error) {
		for _, raw := range raws {
			if err == nil {
				_, err = state.Apply(raw, time.Time{})
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	author, err := authors.New(owner, network, nil)
	apply(nil, err)
	id, raws, err := author.Create(appspec.Spec{Name: "db", Replicas: 2, Operators: []stmt.Key{stmt.KeyOf(host)}, Pack: pack})
	apply(raws, err)
	join := func(key ed25519.PrivateKey, memory, generation uint64, accept string) {
		registers := crdt.NewRegisters(key, network, 0)
		record, err := registers.Node(state, crdt.Node{Labels: map[string]string{nodelabel.Accept: accept}, Total: crdt.Resources{CPUs: 8, Memory: memory, Disk: 1 << 40}})
		apply(nil, err)
		claims, err := registers.Claims(state, []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(owner), Generation: generation, Phase: crdt.ClaimRunning, Ready: true, Pack: pack, SpecGeneration: 1}})
		for _, v := range slices.Concat(record, claims) {
			apply([][]byte{v.Statement().Raw}, err)
		}
		vouch, err := crdt.SignVouch(key, network, appspec.Vouch{Node: stmt.KeyOf(key), Seq: 1})
		apply([][]byte{vouch}, err)
	}
	decide := func() Output {
		in := Input{Self: stmt.KeyOf(host), World: WorldOf(state.View(), stmt.KeyOf(host), nil), Packs: map[string]PackStatus{pack: {State: Complete}}, Now: time.Hour}
		in.World.IndexFor = in.Self
		in.World = in.World.WithIndex(World{})
		in.Timers = Plan(in).Timers
		in.Now += time.Hour
		return Plan(in)
	}
	join(host, 4<<30, 1, nodelabel.AcceptOf(false, []stmt.Key{stmt.KeyOf(owner)}))
	before := decide()
	for n := range members {
		join(keyOf(n), 4<<40, 9, nodelabel.AcceptOf(true, nil))
		author, err := authors.New(keyOf(n), network, nil)
		apply(nil, err)
		_, raws, err := author.Create(appspec.Spec{Name: "flood", Pack: pack})
		apply(raws, err)
	}
	state.View()
	defer func(began time.Time) {
		t.Logf("with %d members, the host's first two plans take %s", members, time.Since(began))
	}(time.Now())
	if after := decide(); len(before.VMs) != 1 || fmt.Sprint(after.Claims, after.VMs) != fmt.Sprint(before.Claims, before.VMs) {
		t.Errorf("the host planned %v, and now plans %v", before, after)
	}
	if v := state.View(); len(v.Nodes()) != members+1 || len(v.Claims(id)) != 1 {
		t.Errorf("of %d nodes, these claims count: %v", len(v.Nodes()), v.Claims(id))
	}
}

func TestANamedHostReportsWhenNoLeavingNodeIsNeeded(t *testing.T) {
	c := newCopySwarm(t, 2)
	c.start(2)
	c.change(func(s *appspec.Spec) { s.Operators, s.Leaving = c.keys(1), c.keys(2) })
	c.pass(0)
	if c.hosts[1].out.Claims[0].Release.Left != 0 {
		t.Fatal("n1 gives up a standby that is still in its record")
	}
	c.record(db0, 1, 1)
	clear(c.hosts[2].copies)
	c.pass(0)
	if c.hosts[1].out.Claims[0].Release.Left != c.spec.LeavingTag() {
		t.Errorf("n1 does not report the handover: %s", c)
	}
}
