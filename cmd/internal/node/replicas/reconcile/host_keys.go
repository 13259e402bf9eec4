package reconcile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/whole"
)

const (
	// hostKeyWait is how long a new VM waits for its slot's key, before it starts with a new one.
	hostKeyWait = 10 * time.Second
	// hostKeyRetry is the first pause after a failed search for a key that no VM waits for. It
	// doubles up to 64 times this.
	hostKeyRetry = 5 * time.Second
)

// hostKeyStore keeps the SSH host key of each slot outside the VM's disk, so that the key outlives
// the disk. A node has the keys of the slots that it runs or has run, and of those that it stands by
// for. It deletes them with their instance. Its methods are safe for concurrent use.
type hostKeyStore struct {
	r        *Reconciler
	dir      string // has one file per VM ID
	searches sync.WaitGroup

	mu      sync.Mutex
	seeds   map[string]guestwire.HostKeySeed // by VM ID
	unsaved map[string]bool
	latest  map[string]*hostKeySearch // by VM ID
}

// hostKeySearch is an attempt to get the private part of a known key.
type hostKeySearch struct {
	public    string
	isUrgent  bool // a new VM waits for it
	isRunning bool
	failures  int
	retryAt   time.Duration
}

func loadHostKeys(r *Reconciler, dir string) (*hostKeyStore, error) {
	k := &hostKeyStore{r: r, dir: dir, seeds: map[string]guestwire.HostKeySeed{}, unsaved: map[string]bool{}, latest: map[string]*hostKeySearch{}}
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, f := range files {
		seed, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil || guestwire.HostKeySeed(seed).Public() == "" {
			r.log.Warn("ignoring a damaged SSH host key", "file", filepath.Join(dir, f.Name()), "err", err)
			continue
		}
		k.seeds[f.Name()] = seed
	}
	return k, nil
}

func (k *hostKeyStore) seedOf(id string) guestwire.HostKeySeed {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.seeds[id]
}

// derivesHostKey reports whether a VM is confidential. Its key then follows from the instance's, and no node has it.
func derivesHostKey(w world.World, vm string) bool {
	instance, _, _ := strings.Cut(vm, "-")
	s := findSpec(w, instance)
	return s != nil && s.IsConfidential()
}

// prepareKey makes sure that a new VM has a key. It returns false while the VM must wait for the key
// of the slot's other VM. An existing VM may have a key of its own, which update reads.
func (k *hostKeyStore) prepareKey(ctx context.Context, w world.World, v plan.VM) bool {
	if v.Instance == "" || derivesHostKey(w, v.ID) || slices.ContainsFunc(k.r.cfg.VMs.List(), func(s vmspec.Status) bool { return s.ID == v.ID }) {
		return true
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.fetchPublished(ctx, w, v.Slot, true) {
		return false
	}
	if k.seeds[v.ID] == nil {
		k.storeSeed(v.ID, guestwire.NewHostKeySeed())
	}
	return true
}

// update reads the keys that only the disks have, fetches those of the slots in standby, and
// deletes those of deleted instances.
func (k *hostKeyStore) update(ctx context.Context, w world.World, standby []plan.Slot) {
	vms := k.r.cfg.VMs.List()
	k.mu.Lock()
	defer k.mu.Unlock()
	hasVM := map[string]bool{}
	for _, vm := range vms {
		hasVM[vm.ID] = true
		if vm.SSHHostKey == "" || vm.ShimPID == 0 || k.r.cfg.OpenExec == nil || derivesHostKey(w, vm.ID) {
			continue
		}
		k.startSearch(ctx, vm.ID, vm.SSHHostKey, false, func(ctx context.Context) (guestwire.HostKeySeed, error) {
			return guestwire.ReadHostKey(ctx, func(req guestwire.ExecRequest) (net.Conn, error) { return k.r.cfg.OpenExec(ctx, vm.ID, req) })
		})
	}
	for _, slot := range standby {
		if !hasVM[appspec.VMID(slot.Instance, slot.Slot)] {
			k.fetchPublished(ctx, w, slot, false)
		}
	}
	isDeleted := func(id string) bool {
		instance, _, _ := strings.Cut(id, "-")
		return !hasVM[id] && findSpec(w, instance) == nil
	}
	maps.DeleteFunc(k.latest, func(id string, s *hostKeySearch) bool { return !s.isRunning && isDeleted(id) })
	for id, seed := range k.seeds { // any order: entries are independent
		if !isDeleted(id) {
			if k.unsaved[id] {
				k.storeSeed(id, seed)
			}
		} else if err := os.Remove(filepath.Join(k.dir, id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			k.r.log.Warn("cannot delete an SSH host key", "vm", id, "err", err)
		} else {
			delete(k.seeds, id)
			delete(k.unsaved, id)
		}
	}
}

// fetchPublished asks other nodes for the key in their latest claim on a slot. It reports whether
// the search is still running. The caller holds mu.
func (k *hostKeyStore) fetchPublished(ctx context.Context, w world.World, slot plan.Slot, isUrgent bool) bool {
	s := findSpec(w, slot.Instance)
	if s == nil || s.IsConfidential() || k.r.cfg.Streams == nil {
		return false
	}
	var latest crdt.Claim
	for _, c := range w.Claims[s.ID] {
		if c.Slot == slot.Slot && c.Node != k.r.cfg.Self && c.Owner == s.Owner && c.SSHHostKey != "" && w.MayRun(s, c.Node) &&
			cmp.Or(cmp.Compare(c.Generation, latest.Generation), c.Node.Compare(latest.Node)) > 0 {
			latest = c
		}
	}
	if latest.SSHHostKey == "" {
		return false
	}
	return k.startSearch(ctx, appspec.VMID(s.ID, slot.Slot), latest.SSHHostKey, isUrgent, func(ctx context.Context) (guestwire.HostKeySeed, error) {
		return k.askNodes(ctx, hostKeySources(w, s, slot.Slot, k.r.cfg.Self), slot, latest.SSHHostKey)
	})
}

// startSearch runs find in the background, unless the store has the key or find has just failed. It
// reports whether a search is running. An urgent search runs once. The caller holds mu.
func (k *hostKeyStore) startSearch(ctx context.Context, id, public string, isUrgent bool, find func(context.Context) (guestwire.HostKeySeed, error)) bool {
	s := k.latest[id]
	isSame := s != nil && s.public == public
	switch {
	case s != nil && s.isRunning:
		return true
	case isSame && s.failures == 0: // found
		return false
	case k.seeds[id].Public() == public:
		k.latest[id] = &hostKeySearch{public: public}
		return false
	case !isSame || s.isUrgent != isUrgent:
		s = &hostKeySearch{public: public, isUrgent: isUrgent}
		k.latest[id] = s
	case isUrgent || k.r.cfg.Now() < s.retryAt:
		return false
	}
	s.isRunning = true
	k.searches.Go(func() {
		var seed guestwire.HostKeySeed
		err := errors.New("the search panicked")
		defer func() { k.endSearch(id, s, seed, err) }()
		defer panics.Contain(panics.Stream, nil)
		ctx, cancel := context.WithTimeout(ctx, hostKeyWait)
		defer cancel()
		seed, err = find(ctx)
	})
	return true
}

func (k *hostKeyStore) endSearch(id string, s *hostKeySearch, seed guestwire.HostKeySeed, err error) {
	defer k.r.Kick()
	k.mu.Lock()
	defer k.mu.Unlock()
	if err == nil && seed.Public() != s.public {
		err = errors.New("the key differs from the published one")
	}
	s.isRunning = false
	if err == nil {
		s.failures = 0
		k.storeSeed(id, seed)
		return
	}
	s.retryAt = k.r.cfg.Now() + hostKeyRetry<<min(s.failures, 6)
	if s.failures++; s.isUrgent {
		k.r.log.Warn("the replica gets a new SSH host key, because no node provided the one that it had", "vm", id, "err", err)
	} else if s.failures == 1 {
		k.r.log.Info("cannot get an SSH host key yet", "vm", id, "err", err)
	}
}

// storeSeed keeps a key in memory even if the disk is full; update then tries again. The caller
// holds mu.
func (k *hostKeyStore) storeSeed(id string, seed guestwire.HostKeySeed) {
	k.seeds[id] = seed
	err := os.MkdirAll(k.dir, 0o700)
	if err == nil {
		err = whole.Write(filepath.Join(k.dir, id), seed, 0o600)
	}
	if err == nil {
		delete(k.unsaved, id)
	} else if !k.unsaved[id] {
		k.unsaved[id] = true
		k.r.log.Warn("reconcile", "err", fmt.Errorf("save the SSH host key of %s: %w", id, err))
	}
}
