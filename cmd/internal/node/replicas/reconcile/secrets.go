package reconcile

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Timing and limits of requests for secrets.
const (
	askTimeout       = 10 * time.Second // for one node's answer
	minAskPause      = time.Second      // after the first failure; doubles
	maxAskPause      = 30 * time.Second // upper limit of that pause
	maxSecretFetches = 4                // instances requested at once
	// roundsBeforeHelp is the number of failed rounds after which the claim asks the owner for
	// help.
	roundsBeforeHelp = 2
)

// SecretStoreConfig configures a SecretStore. All fields but the last three are required.
type SecretStoreConfig struct {
	Key     ed25519.PrivateKey // this node's
	Streams Streams
	View    func() *crdt.View
	World   func() world.World // of the current view
	Dir     string             // stores secrets received from other nodes; empty: memory only
	Now     func() time.Duration
	Logger  *slog.Logger
}

// SecretStore keeps the secrets of the instances that this node claims or stands by for. It decrypts
// those that are encrypted to this node, and requests the rest from other nodes. It also answers
// requests from holders and standbys. Its methods are safe for concurrent use.
type SecretStore struct {
	cfg        SecretStoreConfig
	self       stmt.Key
	changed    chan struct{}
	wake       chan struct{}
	serveSlots *semaphore.Weighted // one token per incoming request
	rates      *requestLimiter

	mu       sync.Mutex
	values   map[string]map[string]seal.Frame // by instance and name
	known    map[string][]crdt.Secret         // as in the view, by instance
	badBoxes map[string]map[string][]byte     // boxes that failed to decrypt, by instance and name
	former   map[string]formerValues          // by instance
	fetches  map[string]*secretFetch          // for missing secrets, by instance

	startedAt time.Duration
	cleaned   bool             // unused files have been removed
	boxes     map[string]boxes // cache of the files, by instance
	dirty     map[string]bool  // instances whose file is out of date
}

type secretFetch struct {
	names   []string
	from    []stmt.Key
	next    time.Duration // when to ask again
	rounds  int           // failed rounds
	running bool
}

// NewSecretStore returns a SecretStore. Call Run to start it.
func NewSecretStore(cfg SecretStoreConfig) *SecretStore {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Now == nil {
		cfg.Now = boottime.Now
	}
	return &SecretStore{
		cfg: cfg, self: stmt.KeyOf(cfg.Key), changed: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		serveSlots: semaphore.NewWeighted(maxServedRequests), rates: newRequestLimiter(),
		values: map[string]map[string]seal.Frame{}, known: map[string][]crdt.Secret{},
		badBoxes: map[string]map[string][]byte{}, fetches: map[string]*secretFetch{}, former: map[string]formerValues{},
		startedAt: cfg.Now(), boxes: map[string]boxes{}, dirty: map[string]bool{},
	}
}

// Changed receives a value when the results of Want or Secrets may have changed.
func (v *SecretStore) Changed() <-chan struct{} { return v.changed }

// Want sets the instances whose secrets this node needs, and forgets all others. It returns a
// reason for each instance that still lacks secrets.
func (v *SecretStore) Want(view *crdt.View, w world.World, instances []string) map[string]string {
	v.mu.Lock()
	defer v.mu.Unlock()
	missing := map[string]string{}
	for id := range v.known {
		if !slices.Contains(instances, id) {
			delete(v.known, id)
			delete(v.values, id)
			delete(v.former, id)
			delete(v.badBoxes, id)
			delete(v.fetches, id)
			delete(v.boxes, id)
			v.markDirty(id)
		}
	}
	v.removeUnusedFiles()
	for _, id := range instances {
		v.known[id] = nodeSecrets(view, id)
		spec, _ := view.Instance(id)
		var former []appspec.FormerSecret
		if len(spec.Fallback.Secrets) > 0 && w.MayUndo(&spec) && !spec.IsConfidential() {
			former = spec.Fallback.Secrets
		}
		v.keepFormer(id, former)
		names := v.decryptSecrets(id)
		lacksCurrent := slices.ContainsFunc(names, func(n string) bool { return n != appspec.BackupsSecret })
		if !lacksCurrent {
			names = append(names, v.missingFormer(id)...)
			names = names[:min(len(names), appspec.MaxSecrets)]
		}
		if len(names) == 0 {
			delete(v.fetches, id)
		} else if q := v.updateFetch(id, names, secretSources(view, w, id, v.self)); lacksCurrent || q.isHopeful() && len(v.missingFormer(id)) > 0 {
			missing[id] = q.claimReason(spec.Name, lacksCurrent && v.hasAllValues(id))
			continue
		}
		if v.wholeSecrets(id) == nil {
			missing[id] = crdt.AwaitsSecrets + ": some of its variables have not arrived; if this lasts, ship them again"
		}
	}
	return missing
}

// decryptSecrets decrypts the new secrets of an instance and forgets the removed ones. It returns
// the names whose current value is missing. The caller holds mu.
func (v *SecretStore) decryptSecrets(id string) (missing []string) {
	held := v.values[id]
	if held == nil {
		held = map[string]seal.Frame{}
		v.values[id], v.badBoxes[id] = held, map[string][]byte{}
	}
	names := map[string]bool{}
	for _, c := range v.known[id] {
		names[c.Name] = true
		if f, ok := held[c.Name]; ok && f.Sum() == c.Sum {
			continue
		}
		if v.isRecipient(c) && !bytes.Equal(v.badBoxes[id][c.Name], c.Box) {
			f, err := seal.Open(v.cfg.Key, c.Box, c.Sum)
			if err == nil {
				held[c.Name] = f
				continue
			}
			v.badBoxes[id][c.Name] = c.Box // try and log only once
			v.cfg.Logger.Warn("cannot decrypt a secret that is encrypted to this node", "instance", id, "secret", c.Name, "err", err)
		}
		if box := v.savedBoxes(id)[c.Name]; box != nil {
			if f, err := seal.Open(v.cfg.Key, box, c.Sum); err == nil { // fails for an older value
				held[c.Name] = f
				continue
			}
		}
		missing = append(missing, c.Name)
	}
	for name := range held {
		if !names[name] {
			delete(held, name)
			v.markDirty(id)
		}
	}
	maps.DeleteFunc(v.badBoxes[id], func(name string, _ []byte) bool { return !names[name] })
	return missing
}

// hasAllValues reports whether every secret has a value here, perhaps an older one. The caller
// holds mu.
func (v *SecretStore) hasAllValues(id string) bool {
	return !slices.ContainsFunc(v.known[id], func(c crdt.Secret) bool { return isForGuest(c) && v.values[id][c.Name] == nil })
}

// Secrets returns the secrets for the VMs of an instance, sorted by name. It uses older values
// until new ones arrive, and returns nil if any has no value. await is true if the instance has
// secrets.
func (v *SecretStore) Secrets(id string) (out []guestwire.Secret, await bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.wholeSecrets(id), hasGuestSecrets(v.known[id])
}

// wholeSecrets returns nil while a secret has no value here, or while the bundled variables are
// partly old and partly new. The caller holds mu.
func (v *SecretStore) wholeSecrets(id string) []guestwire.Secret {
	known, wanted := v.known[id]
	if !wanted || !v.hasAllValues(id) {
		return nil
	}
	out := []guestwire.Secret{}
	for _, c := range known {
		if isForGuest(c) {
			out = append(out, guestwire.Secret{Name: c.Name, Value: v.values[id][c.Name].Value(), Env: c.Env})
		}
	}
	if _, err := guestwire.BundledVariables(out); err != nil {
		return nil
	}
	return out
}

// secretSources returns the other nodes that may have an instance's secrets: first those that run
// it, then its standbys, and last those to which the owner encrypted them.
func secretSources(view *crdt.View, w world.World, id string, self stmt.Key) []stmt.Key {
	claims := slices.DeleteFunc(slices.Clone(view.Claims(id)), func(c crdt.Claim) bool { return c.Phase == crdt.ClaimFailed })
	order := func(c crdt.Claim) int {
		switch {
		case c.Ready:
			return 0
		case c.Why().Code == codes.AwaitsSecrets:
			return 2
		}
		return 1
	}
	slices.SortStableFunc(claims, func(a, b crdt.Claim) int { return cmp.Compare(order(a), order(b)) })
	var out []stmt.Key
	add := func(k stmt.Key) {
		if _, dead := w.Dead[k]; !dead && k != self && !slices.Contains(out, k) {
			out = append(out, k)
		}
	}
	for _, c := range claims {
		add(c.Node)
	}
	if s := findSpec(w, id); s != nil {
		for _, k := range w.Standbys(s) {
			add(k)
		}
	}
	for _, c := range nodeSecrets(view, id) {
		for _, k := range c.To {
			add(k)
		}
	}
	return out
}

// updateFetch starts or continues the search for secrets. It retries at once if the missing names
// or their sources changed. The caller holds mu.
func (v *SecretStore) updateFetch(id string, names []string, from []stmt.Key) *secretFetch {
	q := v.fetches[id]
	if q == nil {
		q = &secretFetch{}
		v.fetches[id] = q
	}
	if !slices.Equal(q.names, names) {
		q.rounds = 0
	} else if sameKeys(q.from, from) {
		q.from = from // perhaps in another order
		return q
	}
	q.names, q.from, q.next = names, from, v.cfg.Now()
	wakeup.Send(v.wake)
	return q
}

func sameKeys(a, b []stmt.Key) bool {
	return slices.Equal(slices.SortedFunc(slices.Values(a), stmt.Key.Compare), slices.SortedFunc(slices.Values(b), stmt.Key.Compare))
}

// isHopeful reports whether another node may still provide the secrets.
func (q *secretFetch) isHopeful() bool { return len(q.from) > 0 && q.rounds < roundsBeforeHelp }

// claimReason describes the missing secrets for a claim. codes.FromText matches on the prefix
// crdt.AwaitsSecrets.
func (q *secretFetch) claimReason(instance string, old bool) string {
	what := crdt.AwaitsSecrets
	if old {
		what = "has older values of secrets"
	}
	if q.isHopeful() {
		return what + ": asks other replicas for them"
	}
	return fmt.Sprintf("%s: run form secret sync %s", what, instance)
}

// Run requests and serves secrets until ctx ends, and then returns nil.
func (v *SecretStore) Run(ctx context.Context) error {
	v.cfg.Streams.Handle(ProtoSecret, v.handleStream)
	var asks sync.WaitGroup
	defer asks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for {
		v.flushFiles()
		var again <-chan time.Time
		if wait := v.startDueFetches(ctx, &asks); wait > 0 {
			again = time.After(wait)
		}
		if !wakeup.WaitEither(ctx, v.wake, again) {
			return nil
		}
	}
}

// startDueFetches starts the fetches that are due. It returns the time until the next one, or 0 if
// none is scheduled.
func (v *SecretStore) startDueFetches(ctx context.Context, asks *sync.WaitGroup) (wait time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := v.cfg.Now()
	busy := lists.CountValues(v.fetches, func(q *secretFetch) bool { return q.running })
	for _, id := range slices.Sorted(maps.Keys(v.fetches)) {
		q := v.fetches[id]
		switch {
		case q.running || len(q.from) == 0:
		case q.next > now:
			if left := q.next - now; wait == 0 || left < wait {
				wait = left
			}
		case busy < maxSecretFetches: // otherwise a fetch that ends wakes the loop
			busy++
			q.running = true
			names, from := q.names, q.from
			asks.Go(func() {
				defer panics.Contain(panics.Stream, nil)
				v.fetchSecrets(ctx, id, q, names, from)
			})
		}
	}
	return wait
}

// fetchSecrets asks the nodes in from, one by one, for the secrets in left.
func (v *SecretStore) fetchSecrets(ctx context.Context, id string, q *secretFetch, left []string, from []stmt.Key) {
	var errs []error
	for _, k := range from {
		if len(left) == 0 || ctx.Err() != nil {
			break
		}
		frames, err := v.askNode(ctx, k, id, left)
		left = v.storeFrames(id, frames, left)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", k, err))
		}
	}
	if len(left) > 0 && ctx.Err() == nil {
		v.cfg.Logger.Info("no other node provided these secrets", "instance", id, "secrets", left, "err", errors.Join(errs...))
	}
	v.mu.Lock()
	q.running = false
	q.rounds++
	q.next = v.cfg.Now() + min(minAskPause<<min(q.rounds-1, 8), maxAskPause)
	v.mu.Unlock()
	wakeup.Send(v.wake)
	wakeup.Send(v.changed)
}

// storeFrames keeps the frames that match what the owner signed, and returns the names that are
// still missing.
func (v *SecretStore) storeFrames(id string, frames map[string][]byte, names []string) (left []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, c := range v.known[id] {
		b, came := frames[c.Name]
		if !came || v.values[id] == nil {
			continue
		}
		f, err := seal.Check(b, c.Sum)
		if err != nil {
			v.cfg.Logger.Warn("another node sent a secret that its owner did not sign", "instance", id, "secret", c.Name)
			continue
		}
		v.values[id][c.Name] = f
		v.markDirty(id)
	}
	v.storeFormer(id, frames)
	left = slices.DeleteFunc(v.missingFormer(id), func(n string) bool { return !slices.Contains(names, n) })
	for _, n := range names {
		i := slices.IndexFunc(v.known[id], func(c crdt.Secret) bool { return c.Name == n })
		if i < 0 {
			continue // it was removed meanwhile, or is a former value
		}
		if f := v.values[id][n]; f == nil || f.Sum() != v.known[id][i].Sum {
			left = append(left, n)
		}
	}
	return left
}
