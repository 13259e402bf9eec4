package plan_test

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func keysOf(c *plantest.Cluster, ids ...int) (keys []stmt.Key) {
	for _, id := range ids {
		keys = append(keys, c.Node(id).Key)
	}
	return keys
}

func wantServing(c *plantest.Cluster, t *testing.T, id string, want ...int) {
	t.Helper()
	if got := serving(c, id); !slices.Equal(slices.Sorted(slices.Values(got)), want) || len(c.Bad) > 0 {
		t.Fatalf("%s is served by %v, want %v; %v\n%s", id, got, want, c.Bad, c.Log.String())
	}
}

func TestABoastAttractsNoReplicaUntilTheOwnerVouchesForIt(t *testing.T) {
	c := plantest.NewCluster(2)
	c.Tick, c.Hysteresis = time.Second, 5*time.Second
	ids := []string{"a", "b", "c", "d"}
	for _, id := range ids {
		c.Ship(id, 2, "p")
	}
	c.Run(time.Minute)
	liar := c.Add(3)
	liar.Reg.Total = crdt.Resources{CPUs: 2048, Memory: 4 << 40, Disk: 1 << 46}
	if moves, _ := moved(c, 5*time.Minute, time.Second); moves > 0 {
		t.Fatalf("%d replicas have moved\n%s", moves, c.Log.String())
	}
	for _, id := range ids {
		c.Change(id, "has a vouch", func(s *appspec.Spec) {
			s.Vouches = []appspec.Vouches{{By: s.Owner, List: []appspec.Vouch{{Node: liar.Key}}, Sum: stmt.ID{1}}}
		})
	}
	if _, to := moved(c, 5*time.Minute, time.Second); to[3] != len(ids) {
		t.Errorf("with a vouch, the moves are %v", to)
	}
}

func TestAFormerHostServesUntilItsSuccessorIsReady(t *testing.T) {
	c := plantest.NewCluster(3)
	c.Ship("web", 1, "p")
	c.Change("web", "names n1", func(s *appspec.Spec) { s.Operators = keysOf(c, 1) })
	c.Run(time.Minute)
	wantServing(c, t, "web", 1)
	c.Change("web", "names n2", func(s *appspec.Spec) { s.Operators, s.Leaving = keysOf(c, 2), keysOf(c, 1) })
	for range 4 * 60 {
		c.Run(c.Tick)
		spec := c.Specs["web"]
		ready := slices.ContainsFunc(c.Nodes, func(n *plantest.SimNode) bool { return n.Claims[plan.Slot{"web", 0}].Ready })
		if awaited := c.World(c.Node(3)).StillLeaving(&spec); !ready || len(awaited) == 0 && !c.Node(2).Claims[plan.Slot{"web", 0}].Ready {
			t.Fatalf("at %v: ready is %v, and the awaited hosts are %v\n%s", c.Now, ready, awaited, c.Log.String())
		}
	}
	wantServing(c, t, "web", 2)
	if spec := c.Specs["web"]; len(c.World(c.Node(3)).StillLeaving(&spec)) > 0 {
		t.Error("n1 is still awaited")
	}
}

func TestARefusedReplicaMovesAndNoOtherDoes(t *testing.T) {
	c := plantest.NewCluster(2)
	c.Ship("spam", 1, "p")
	c.Ship("blog", 2, "p")
	c.Run(time.Minute)
	host := c.Holder("spam", 0)
	blog := c.Node(host).Vms[appspec.VMID("blog", slices.Index(serving(c, "blog"), host))]
	c.Node(host).SetTerms(nodelabel.Terms{Refusals: []nodelabel.Refusal{{Owner: stmt.Key{99}, Instance: "spam", Reason: "it sends spam"}}})
	c.Run(c.Tick)
	if vm := c.Node(host).Vms[appspec.VMID("spam", 0)]; vm != nil && vm.Run {
		t.Fatal("the refused VM still runs")
	}
	c.Run(time.Minute)
	wantServing(c, t, "spam", 3-host)
	wantServing(c, t, "blog", 1, 2)
	if blog.Boots != 1 || len(c.Node(host).Claims) != 1 {
		t.Errorf("the other VM has booted %d times, and the node has the claims %v", blog.Boots, c.Node(host).Claims)
	}
}

func TestRefusedVolumesStayAndNoNodeStartsEmpty(t *testing.T) {
	c := withVolumes(3, 1)
	home := c.Node(c.Holder("db", 0))
	home.SetTerms(nodelabel.Terms{Refusals: []nodelabel.Refusal{{Owner: stmt.Key{99}, Reason: "unpaid\x1b[2J"}}})
	c.Run(20 * time.Minute)
	wantServing(c, t, "db", 0)
	spec := c.Specs["db"]
	word, reason := explain.Status(c.World(c.Node(home.ID%3+1)), &spec)
	if vm := home.Vms[appspec.VMID("db", 0)]; vm == nil || vm.Run || word != explain.Failure || !strings.HasSuffix(reason, "refuses it: unpaid [2J") || home.Claims[plan.Slot{"db", 0}].Why().Code != codes.Refused {
		t.Fatalf("%s: %q; the VM is %+v", word, reason, vm)
	}
	home.SetTerms(nodelabel.Terms{})
	c.Run(time.Minute)
	wantServing(c, t, "db", home.ID)
}

func TestLimitsLeaveRoomForTheOperatorAndForOtherOwners(t *testing.T) {
	c := plantest.NewCluster(1)
	greedy, modest, operator := stmt.Key{50}, stmt.Key{51}, stmt.Key{52}
	c.Node(1).SetTerms(nodelabel.Terms{Reserve: crdt.Resources{Memory: 1 << 30}, PerOwner: stmt.Quota{Memory: 2 << 30}, Operators: []stmt.Key{operator}})
	for _, step := range []struct {
		owner stmt.Key
		runs  int // of five instances with 512 MiB, on 4 GiB
		why   string
	}{{greedy, 4, "operator allows one owner"}, {modest, 2, "reserved for its operator"}, {operator, 2, "memory"}} {
		var ids []string
		for k := range 5 {
			ids = append(ids, fmt.Sprint("i", step.owner[0], k))
			c.Ship(ids[k], 1, "p")
			c.Change(ids[k], "has an owner", func(s *appspec.Spec) { s.Owner = step.owner })
		}
		c.Run(time.Minute)
		waiting := slices.DeleteFunc(ids, func(id string) bool { return c.Holder(id, 0) != 0 })
		if len(waiting) != 5-step.runs {
			t.Fatalf("of owner %d, %v wait\n%s", step.owner[0], waiting, c.Log.String())
		}
		spec := c.Specs[waiting[0]]
		if _, reason := explain.Status(c.World(c.Node(1)), &spec); !strings.Contains(reason, step.why) {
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
	decide := func() plan.Output {
		in := plan.Input{Self: stmt.KeyOf(host), World: world.Of(state.View(), stmt.KeyOf(host), nil), Packs: map[string]plan.PackStatus{pack: {State: plan.Complete}}, Now: time.Hour}
		in.World.IndexFor = in.Self
		in.World = in.World.WithIndex(world.World{})
		in.Timers = plan.Plan(in).Timers
		in.Now += time.Hour
		return plan.Plan(in)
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
	c := plantest.NewCopySwarm(t, 2)
	c.Start(2)
	c.Change(func(s *appspec.Spec) { s.Operators, s.Leaving = c.Keys(1), c.Keys(2) })
	c.Pass(0)
	if c.Hosts[1].Out.Claims[0].Release.Left != 0 {
		t.Fatal("n1 gives up a standby that is still in its record")
	}
	c.Record(plantest.Db0, 1, 1)
	clear(c.Hosts[2].Copies)
	c.Pass(0)
	if c.Hosts[1].Out.Claims[0].Release.Left != c.Spec.LeavingTag() {
		t.Errorf("n1 does not report the handover: %s", c)
	}
}
