package main

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/wg/wgtest"
)

// namesTTL is how long an answer may be cached, in seconds.
const namesTTL = 5

// newLAN returns n hosts that reach each other through a router.
func newLAN(t *testing.T, n int) (hosts []*wgtest.Namespace) {
	t.Helper()
	r := wgtest.NewNamespace(t, "r")
	r.Run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
	for i := range n {
		h := wgtest.NewNamespace(t, fmt.Sprint("host", i))
		wgtest.Link(r, fmt.Sprint("lan", i), fmt.Sprintf("172.20.%d.1/24", i), h, "eth0", fmt.Sprintf("172.20.%d.2/24", i))
		h.Run("ip", "route", "add", "default", "via", fmt.Sprintf("172.20.%d.1", i))
		hosts = append(hosts, h)
	}
	return hosts
}

// resolver queries one node for one name.
type resolver struct {
	*proc
	name string
}

// lookup returns the name's addresses, sorted. A TTL above namesTTL is an error.
func (r resolver) lookup() (addresses []string, err error) {
	for _, kind := range []string{"A", "AAAA"} {
		out, err := r.ns.Output(r.t.Context(), "dig", "@10.128.0.53", "+time=5", "+tries=1", "+noall", "+answer", kind, r.name)
		if err != nil {
			return nil, fmt.Errorf("dig: %w: %s", err, out)
		}
		for line := range strings.Lines(out) {
			w := strings.Fields(line) // NAME TTL IN KIND ADDRESS
			if len(w) != 5 || w[3] != kind {
				return nil, fmt.Errorf("dig says %q", line)
			}
			if ttl, err := strconv.Atoi(w[1]); err != nil || ttl > namesTTL {
				return nil, fmt.Errorf("an answer may be kept for %s s, want at most %d", w[1], namesTTL)
			}
			addresses = append(addresses, w[4])
		}
	}
	slices.Sort(addresses)
	return addresses, nil
}

// waitForgotten waits until no resolver returns these addresses, and checks that they stay away.
// Each resolver must drop them soon after known returns nil for its node.
func waitForgotten(t *testing.T, since time.Time, addresses []string, known func(*proc) error, all ...resolver) {
	t.Helper()
	type moments struct{ seen, knew, clean time.Time }
	of := make([]moments, len(all))
	look := func(i int) error {
		m := &of[i]
		if m.knew.IsZero() && known(all[i].proc) == nil {
			m.knew = time.Now()
		}
		got, err := all[i].lookup()
		if err != nil {
			return err
		}
		if slices.ContainsFunc(got, func(a string) bool { return slices.Contains(addresses, a) }) {
			m.seen, m.clean = time.Now(), time.Time{}
			return fmt.Errorf("%s leads to %v, of which %v is nobody's", all[i].name, got, addresses)
		}
		if m.clean.IsZero() {
			m.clean = time.Now()
		}
		if m.knew.IsZero() {
			return errors.New("the resolver's node does not know yet that the replica is gone")
		}
		return nil
	}
	testwait.UntilNil(t, 90*time.Second, "no resolver returns the dead replica's addresses", func() error {
		var errs []error
		for i := range all {
			errs = append(errs, look(i))
		}
		return errors.Join(errs...)
	})
	for range 10 {
		for i := range all {
			if err := look(i); err != nil {
				t.Errorf("later: %v", err)
			}
		}
	}
	for i, m := range of {
		t.Logf("resolver %d: knew of the death after %.1f s; last stale answer after %.1f s, first clean answer after %.1f s; caches expire by %.1f s", i,
			m.knew.Sub(since).Seconds(), max(0, m.seen.Sub(since).Seconds()), m.clean.Sub(since).Seconds(), m.clean.Sub(since).Seconds()+namesTTL)
		if late := m.clean.Sub(m.knew); late > namesTTL*time.Second {
			t.Errorf("resolver %d still returned the dead replica %s after its node knew of the death", i, late)
		}
	}
}

// DNS drops a replica that was stopped or whose node was killed, within the TTL of learning it.
func TestNamesForgetDeadReplicas(t *testing.T) {
	t.Parallel()
	lan := newLAN(t, 4)
	owner := nodetest.NewKey(t)
	asker := newProcIn(t, lan[0], "--accept", "owner:"+stmt.KeyOf(nodetest.NewKey(t)).String()).start() // runs nothing
	var hosts []*proc
	var pack string
	for _, ns := range lan[1:] {
		h := newProcIn(t, ns, "--join", asker.ticket(), "--accept", "any")
		pack = h.storePack(owner)
		hosts = append(hosts, h.start())
	}
	network := asker.describe().Network.NetworkID()
	author := nodetest.NewAuthor(t, owner, network)
	submit := func(raws [][]byte, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := asker.local.Submit(t.Context(), raws); err != nil {
			t.Fatal(err)
		}
	}
	id, raws, err := author.Create(appspec.Spec{
		Name: "web", Replicas: 3,
		Pack: pack, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
		Phase: appspec.PhaseRunning,
	})
	submit(raws, err)
	name := "web." + names.Label(author.Owner()) + "." + names.Zone
	ask := resolver{asker, name}
	// settled returns the replicas by slot, once the name resolves to all of them.
	settled := func(replicas int) map[int]api.Replica {
		t.Helper()
		var by map[int]api.Replica
		testwait.UntilNil(t, 90*time.Second, "the name resolves to every replica", func() error {
			i, err := asker.local.Instance(t.Context(), id)
			if err != nil {
				return err
			}
			by = map[int]api.Replica{}
			var all []string
			for _, r := range i.Replicas {
				if r.Ready && r.Live != "dead" && r.Address != nil && r.Address6 != nil {
					by[r.Slot] = r
					all = append(all, *r.Address, *r.Address6)
				}
			}
			slices.Sort(all)
			got, err := ask.lookup()
			if err == nil && (len(by) != replicas || !slices.Equal(got, all)) {
				err = fmt.Errorf("the name resolves to %v; the replicas are %+v", got, i.Replicas)
			}
			return err
		})
		return by
	}

	dead := settled(3)[0]
	i := slices.IndexFunc(hosts, func(p *proc) bool { return p.key == dead.Node })
	victim, other := hosts[i], hosts[(i+1)%len(hosts)]
	victim.kill()
	waitForgotten(t, time.Now(), []string{*dead.Address, *dead.Address6}, func(p *proc) error { return p.checkLiveness(dead.Node, "dead") }, ask, resolver{other, name})

	stopped := settled(2)[2]
	submit(author.Set(id, func(s *appspec.Spec) { s.Replicas = 2 }))
	waitForgotten(t, time.Now(), []string{*stopped.Address, *stopped.Address6}, func(p *proc) error {
		i, err := p.local.Instance(t.Context(), id)
		if err == nil && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == 2 }) {
			err = errors.New("the instance still has replica 2")
		}
		return err
	}, ask, resolver{other, name})
}

// storePack puts an owner's pack into the store of a node that has not started yet.
func (p *proc) storePack(owner ed25519.PrivateKey) (pack string) {
	p.t.Helper()
	dir := filepath.Join(p.dir, "data", "store")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		p.t.Fatal(err)
	}
	s, err := store.Open(store.Config{Dir: dir})
	if err != nil {
		p.t.Fatal(err)
	}
	pack = (&client{t: p.t, owner: owner, store: s}).pack("").String()
	if err := s.Close(); err != nil {
		p.t.Fatal(err)
	}
	return pack
}

// checkLiveness returns nil if p reports that liveness for the other node.
func (p *proc) checkLiveness(of stmt.Key, word string) error {
	nodes, err := p.local.Nodes(p.t.Context())
	if err != nil {
		return err
	}
	for _, n := range nodes {
		if n.Key == of && n.Live == word {
			return nil
		}
	}
	return fmt.Errorf("%s does not say that %s is %s", p.key, of, word)
}
