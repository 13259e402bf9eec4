package keyrelay

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

// rig is the hosts n1, n2 and n3, each with a relay and a key keeper.
type rig struct {
	*custodytest.World
	mu     sync.Mutex
	relays map[string]*Relay
	guests map[string][]Guest
	serve  map[stmt.Key]func(context.Context, stmt.Key, net.Conn) // nil: the node is down
}

var hosts = []string{"n1", "n2", "n3"}

func (r *rig) View() *crdt.View {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.State.View()
}

func (r *rig) GrantStatements(instance string, nodes []stmt.Key) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	doc, _ := appspec.ParseDocID(instance)
	return r.State.GrantStatements(doc, nodes)
}

// inRig runs a test in virtual time, after the owner has answered only the key keeper of n1.
func inRig(t *testing.T, test func(*testing.T, *rig)) {
	custodytest.Hardware()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{World: custodytest.New(t, run.ConfidentialOn), relays: map[string]*Relay{}, guests: map[string][]Guest{}, serve: map[stmt.Key]func(context.Context, stmt.Key, net.Conn){}}
		for _, name := range hosts {
			relay, err := New(Config{
				Key: custodytest.PrivateKey(name), State: r, Vendor: r.Vendor(), Dir: t.TempDir(), Keepers: func(string) []stmt.Key { return keysOf(hosts) },
				Guests: func() []Guest {
					r.mu.Lock()
					defer r.mu.Unlock()
					return slices.Clone(r.guests[name])
				},
				Dial: func(_ context.Context, to stmt.Key) (net.Conn, error) {
					r.mu.Lock()
					defer r.mu.Unlock()
					if r.serve[to] == nil {
						return nil, errors.New("no route")
					}
					ours, theirs := net.Pipe()
					go r.serve[to](t.Context(), custodytest.Key(name), theirs)
					return ours, nil
				},
			})
			r.Must(err)
			r.relays[name] = relay
			r.setServer(name, relay.Serve)
			go relay.Run(t.Context())
			r.bootKeeper(name, "keeper")
		}
		r.askOwner("n1")
		test(t, r)
	})
}

func keysOf(names []string) (keys []stmt.Key) {
	for _, name := range names {
		keys = append(keys, custodytest.Key(name))
	}
	return keys
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (r *rig) setServer(node string, serve func(context.Context, stmt.Key, net.Conn)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serve[custodytest.Key(node)] = serve
}

// boot starts a guest, which replaces the one with that ID.
func (r *rig) boot(id string, h custodytest.Host) *custody.Guest {
	var evidence attest.Evidence
	g := custody.NewGuest(custody.GuestConfig{Vendor: r.Vendor(), Report: func(data [64]byte) (_ []byte, err error) {
		evidence, err = r.Attest(h, data)
		return evidence.Report, err
	}})
	r.mu.Lock()
	r.guests[h.Node] = append(slices.DeleteFunc(r.guests[h.Node], func(g Guest) bool { return g.ID == id }), Guest{
		ID: id, Boot: rand.Int64(), Start: h.Start,
		Call:   func(_ context.Context, c custody.Call) (custody.Reply, error) { return g.Handle(c), nil },
		Attest: func(context.Context, custody.Evidence) (attest.Evidence, error) { return evidence, nil },
	})
	r.mu.Unlock()
	r.relays[h.Node].Kick()
	synctest.Wait()
	return g
}

func (r *rig) bootKeeper(node, id string) {
	r.relays[node].Set([]Duty{{r.Instance, id, r.Roots(r.Spec().Pack)}})
	synctest.Wait()
	r.boot(id, r.KeeperHost(node))
}

func (r *rig) askOwner(node string) {
	owner := custody.NewOwner(r.Network.ID(), r.Network.Root, custodytest.PrivateKey("owner"), r.Vendor())
	requests, news := r.relays[node].Requests(r.Instance)
	r.Must(owner.Learn(news))
	answer, err := owner.Answer(requests[0])
	r.Must(errors.Join(err, r.relays[node].Answer(r.Context(), r.Instance, answer)))
	pass(5 * time.Second)
}

func (r *rig) wantUnlocked(g *custody.Guest, within time.Duration) {
	r.Helper()
	pass(within)
	if u, err := g.Unlocked(); u == nil {
		r.Fatalf("the replica has no key after %v: %v", within, err)
	}
}

func TestAStandbyGetsKeySecretsAndMarksWithoutTheOwner(t *testing.T) {
	inRig(t, func(t *testing.T, r *rig) {
		g := r.boot("db-0", r.ReplicaHost("n1", 0))
		r.wantUnlocked(g, time.Second)
		r.SetSecret("PASSWORD", "new", true)
		r.relays["n1"].Kick()
		synctest.Wait()
		if secrets, err := g.Secrets(); len(secrets) != 1 {
			t.Errorf("secrets: %v, %v", secrets, err)
		}
		r.Must(errors.Join(g.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{Blank: true}), g.MarkDisk(custody.VolumesDisk, stmt.ID{1}, 7)))
		pass(3 * time.Second)
		r.setServer("n1", nil)
		next := r.boot("db-0", r.ReplicaHost("n2", 0))
		r.wantUnlocked(next, time.Second)
		if err := next.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{ID: stmt.ID{1}, Generation: 6}); !errors.Is(err, custody.ErrOlderDisk) {
			t.Errorf("an older disk: %v", err)
		}
		if stored, err := loadMarks(r.relays["n3"].cfg.Dir, r.View(), nil); err != nil || len(stored.of(r.Instance)) != 1 {
			t.Errorf("n3 has not stored the mark: %v", err)
		}
	})
}

// The simulator's scenario lying-hosts shows what liars achieve. This test limits the delay that one can cause.
func TestASilentVoterDelaysNobody(t *testing.T) {
	inRig(t, func(t *testing.T, r *rig) {
		r.setServer("n3", func(_ context.Context, _ stmt.Key, c net.Conn) { _, _ = io.Copy(io.Discard, c) })
		r.wantUnlocked(r.boot("db-0", r.ReplicaHost("n1", 0)), time.Second)
		r.wantUnlocked(r.boot("db-0", r.ReplicaHost("n2", 0)), time.Second)
	})
}

func TestKeyKeepersPassTheKeyToANewRuntime(t *testing.T) {
	inRig(t, func(t *testing.T, r *rig) {
		r.Change(func(s *appspec.Spec) { s.Pack = r.NewPack("second", "newer runtime", run.ConfidentialOn) })
		for _, node := range hosts {
			r.bootKeeper(node, "newer")
		}
		r.wantUnlocked(r.boot("db-0", r.ReplicaHost("n3", 0)), 5*time.Second)
		if _, holders := r.relays["n2"].Holders(r.Instance); len(holders) != 3 {
			t.Errorf("holders: %v", holders)
		}
	})
}

func TestWithoutAnyHolderTheClaimAsksForTheOwner(t *testing.T) {
	inRig(t, func(t *testing.T, r *rig) {
		for _, node := range hosts {
			r.setServer(node, nil)
		}
		for _, node := range hosts {
			r.bootKeeper(node, "keeper")
		}
		for _, node := range hosts {
			r.setServer(node, r.relays[node].Serve)
		}
		g := r.boot("db-0", r.ReplicaHost("n1", 0))
		pass(time.Hour)
		if got := r.relays["n1"].Reason("db-0"); got != "waits for its key: run form secret sync db" {
			t.Errorf("the reason is %q", got)
		}
		r.askOwner("n3")
		r.wantUnlocked(g, 0)
	})
}

func TestTheClaimSaysWhyTheGrantRefusesAGuest(t *testing.T) {
	inRig(t, func(t *testing.T, r *rig) {
		allowChips := func(chips ...[]byte) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.Change(func(s *appspec.Spec) {
				s.Grant = new(*s.Grant)
				s.Grant.Chips = chips
			})
		}
		allowChips(make([]byte, 64))
		g := r.boot("db-0", r.ReplicaHost("n1", 0))
		pass(time.Minute)
		if got := r.relays["n1"].Reason("db-0"); !strings.Contains(got, "its grant refuses") || !strings.HasSuffix(got, "is not among the allowed ones") {
			t.Errorf("the reason is %q", got)
		}
		if e := r.relays["n2"].Endorsement(r.Instance); e.Node != custodytest.Key("n2") {
			t.Errorf("a node with only a key keeper shows its processor as %+v", e)
		}
		allowChips()
		r.relays["n1"].Kick()
		r.wantUnlocked(g, time.Minute)
	})
}
