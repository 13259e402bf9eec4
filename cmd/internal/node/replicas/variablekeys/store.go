// Package variablekeys keeps the keys of sealed variables on a node, and exchanges them with other nodes.
//
// Guarantees: a key goes only to a node that runs its instance or stands by for it, as the instance's pack does. A node
// keeps the keys while it has such a part or the pack, also those of earlier releases, and encrypts them on its disk.
// It uses no key that does not open its value.
//
// Not guaranteed: that a former host forgets a key.
package variablekeys

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// retention is how long a key stays although no release here needs it. The keys of a release arrive before its spec.
	retention = 30 * time.Minute
	// maxAheadOfOwner and maxAhead limit those keys, for one owner and for all.
	maxAheadOfOwner = 4096
	maxAhead        = 1 << 16
)

// Streams opens and serves streams between nodes.
type Streams interface {
	Open(ctx context.Context, p peer.ID, proto string) (net.Conn, error)
	Handle(proto string, h func(ctx context.Context, from peer.ID, c net.Conn))
}

// Config has the dependencies of a Store. All but Logger are required.
type Config struct {
	Key     ed25519.PrivateKey // this node's
	Dir     string
	Streams Streams
	View    func() *crdt.View
	World   func(*crdt.View) world.World
	Changed func() // called when Want would answer differently
	Logger  *slog.Logger
}

// Store is safe for concurrent use.
type Store struct {
	cfg    Config
	self   stmt.Key
	wake   chan struct{}
	saving sync.Mutex // orders the writes of files

	mu      sync.Mutex
	keys    map[string]map[stmt.ID]heldKey // by instance
	ahead   map[stmt.Key]int               // keys that owners have sent since the last sweep, and that no release needs
	fetches map[string]*fetch              // by instance: those that this node runs or stands by for
}

type heldKey struct {
	key    variable.Key
	until  time.Time
	sentBy *stmt.Key // nil once a release has needed it
}

// Open loads the keys that earlier runs have saved. Call Run to start the Store.
func Open(c Config) (*Store, error) {
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	s := &Store{
		cfg: c, self: stmt.KeyOf(c.Key), wake: make(chan struct{}, 1),
		keys: map[string]map[stmt.ID]heldKey{}, ahead: map[stmt.Key]int{}, fetches: map[string]*fetch{},
	}
	return s, s.load()
}

// Put keeps keys that an owner sends ahead of a spec, and returns when they are on the disk.
func (s *Store) Put(owner stmt.Key, list []api.VariableKey) error {
	for _, k := range list {
		if _, err := appspec.ParseDocID(k.Instance); err != nil || k.Instance != list[0].Instance {
			return api.Problemf(api.ExitUsage, "the keys must be those of one instance, named by its ID")
		}
		if _, err := k.Open(k.Key); err != nil {
			return api.Problemf(api.ExitUsage, "%v", err)
		}
	}
	s.mu.Lock()
	list = lists.Filter(list, func(k api.VariableKey) bool { return !s.renew(k.Sealed) })
	total := 0
	for _, n := range s.ahead {
		total += n
	}
	if len(list) > 0 && (s.ahead[owner]+len(list) > maxAheadOfOwner || total+len(list) > maxAhead) {
		s.mu.Unlock()
		return api.Problemf(api.ExitNotAllowed, "this node has too many keys of variables that no release uses").
			WithHint(fmt.Sprintf("try again in %.0f minutes", retention.Minutes()))
	}
	for _, k := range list {
		s.add(k.Instance, k.ID(), heldKey{key: k.Key, sentBy: &owner})
		s.ahead[owner]++
	}
	s.mu.Unlock()
	if len(list) == 0 {
		return nil
	}
	s.cfg.Changed()
	return s.save(list[0].Instance)
}

// add needs mu.
func (s *Store) add(instance string, id stmt.ID, k heldKey) {
	if s.keys[instance] == nil {
		s.keys[instance] = map[stmt.ID]heldKey{}
	}
	k.until = time.Now().Add(retention)
	s.keys[instance][id] = k
}

// renew reports whether the store has the key of a value, and keeps it for another while. The caller holds mu.
func (s *Store) renew(v variable.Sealed) bool {
	k, has := s.keys[v.Instance][v.ID()]
	if has {
		s.add(v.Instance, v.ID(), k)
	}
	return has
}

// listMissing needs mu.
func (s *Store) listMissing(values []variable.Sealed) []variable.Sealed {
	return lists.Filter(values, func(v variable.Sealed) bool { _, has := s.keys[v.Instance][v.ID()]; return !has })
}

// OpenValue returns the value of a sealed variable.
func (s *Store) OpenValue(v variable.Sealed) (string, error) {
	s.mu.Lock()
	k, has := s.keys[v.Instance][v.ID()]
	s.mu.Unlock()
	if !has {
		return "", fmt.Errorf("this node lacks the key of the sealed value %.80q", v.Name)
	}
	return v.Open(k.key)
}

// listStartable returns the sealed values of an instance's release and of its fallback. No node opens those of a confidential one.
func listStartable(spec *appspec.Spec) (current, previous []variable.Sealed) {
	if spec.IsConfidential() {
		return nil, nil
	}
	return variable.ListSealed(spec.ID, spec.Env), variable.ListSealed(spec.ID, spec.Fallback.Env)
}

// listCommands returns those of its jobs. A VM starts without them.
func listCommands(spec *appspec.Spec) []variable.Sealed {
	return append(jobspec.ListSealed(spec.ID, spec.Jobs), jobspec.ListSealed(spec.ID, spec.Fallback.Jobs)...)
}

// listNeeded returns all of these, and those of the recorded releases, to which a limited key may return.
func listNeeded(v *crdt.View, spec *appspec.Spec) []variable.Sealed {
	current, previous := listStartable(spec)
	all := slices.Concat(current, previous, listCommands(spec))
	if !spec.IsConfidential() {
		for _, r := range v.Records(spec.Owner, spec.ID) {
			all = slices.Concat(all, variable.ListSealed(spec.ID, r.Spec.Env), jobspec.ListSealed(spec.ID, r.Spec.Jobs))
		}
	}
	return lists.Unique(all)
}

// Want names the instances that this node runs or stands by for, sorted. It returns a reason for each instance of w
// that cannot start here, because keys are missing.
func (s *Store) Want(w world.World, served []string) map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	reasons, wanted := map[string]string{}, map[string]*fetch{}
	for i := range w.Instances {
		spec := &w.Instances[i]
		current, previous := listStartable(spec)
		current, previous = s.listMissing(current), s.listMissing(previous)
		if _, isServed := slices.BinarySearch(served, spec.ID); !isServed {
			if len(current) > 0 {
				reasons[spec.ID] = reasonAsks
			}
			continue
		}
		f := cmp.Or(s.fetches[spec.ID], &fetch{})
		isUrgent := len(current)+len(previous)+len(s.listMissing(listCommands(spec))) > 0
		wanted[spec.ID] = f
		if f.update(spec, isUrgent, func() []stmt.Key { return listSources(w, spec, s.self) }) {
			wakeup.Send(s.wake)
		}
		switch {
		case len(current) > 0 && !f.isHopeful():
			reasons[spec.ID] = crdt.AwaitsSecrets + ": no node gives it the variables; run form secret sync " + spec.Name
		case len(current) > 0, len(previous) > 0 && f.isHopeful() && w.MayUndo(spec):
			reasons[spec.ID] = reasonAsks
		}
	}
	s.fetches = wanted
	return reasons
}

const reasonAsks = crdt.AwaitsSecrets + ": asks other nodes for its variables"

// sweep forgets the keys that no release here has needed for the time of retention.
func (s *Store) sweep() {
	v := s.cfg.View()
	self, _ := v.Node(s.self)
	s.mu.Lock()
	instances, served := slices.Collect(maps.Keys(s.keys)), maps.Clone(s.fetches)
	s.mu.Unlock()
	needed := map[stmt.ID]bool{}
	for _, id := range instances {
		if spec, exists := v.Instance(id); exists && (served[id] != nil || slices.Contains(self.Holds, spec.Pack)) {
			for _, value := range listNeeded(v, &spec) {
				needed[value.ID()] = true
			}
		}
	}
	var changed []string
	s.mu.Lock()
	clear(s.ahead)
	for instance, held := range s.keys {
		for id, k := range held {
			switch {
			case needed[id]:
				s.add(instance, id, heldKey{key: k.key})
			case time.Now().After(k.until):
				delete(held, id)
				changed = append(changed, instance)
			case k.sentBy != nil:
				s.ahead[*k.sentBy]++
			}
		}
	}
	maps.DeleteFunc(s.keys, func(_ string, held map[stmt.ID]heldKey) bool { return len(held) == 0 })
	s.mu.Unlock()
	for _, instance := range lists.Unique(changed) {
		if err := s.save(instance); err != nil {
			s.cfg.Logger.Warn("cannot remove unused keys of variables from the disk", "instance", instance, "err", err)
		}
	}
}
