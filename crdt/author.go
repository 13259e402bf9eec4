package crdt

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
)

// Author signs an owner's statements. It needs no daemon: it starts from the owner's raw statements
// (Replica.OwnerStatements, GET /v1/owners/{key}/statements) and returns new ones to submit to any
// peer. Authors of one owner may work on several devices at once; their changes merge.
//
// Use an Author for one job: load, change, submit. Each Author has its own actor and device ID. It
// is not safe for concurrent use.
type Author struct {
	// Now returns the time that statements show. The default is time.Now.
	Now func() time.Time
	// Frugal makes the statements take as little of a budget as possible: the owner re-roots a spec
	// at every change, and lists its instances in few statements. Of two concurrent changes, only one
	// then counts.
	Frugal bool

	key     ed25519.PrivateKey
	owner   stmt.Key
	state   *State
	device  stmt.Key
	actor   ActorID
	counter uint64
	bursts  map[appspec.DocID]uint64 // the last epoch that this Author began because of a burst
}

// When an Author re-roots a document. Only a new root drops the old changes, and each change costs every node
// about as much as a root. The price is that a change does not merge if its author has missed the new root, as in
// a partition; nodes report it as omitted. No node judges a root by a clock, so a wrong clock costs bytes or a
// merge, but never gives a wrong state.
const (
	// An Author re-roots a document that has RerootChanges statements or RerootBytes bytes.
	RerootChanges = 64
	RerootBytes   = 16 << 10
	// An Author also re-roots a document whose last change is rerootQuiet old, by its author's
	// clock. Concurrent changes have arrived by then, and an idle document shrinks to one
	// statement.
	rerootQuiet = 10 * time.Minute
	// After burstChanges changes by one Author alone, each further change of that Author is a root.
	// A burst so ends as one statement; later, only the owner's key could compact it. Each new Author begins with
	// an ordinary change, because others may be editing.
	burstChanges = 8
)

// NewAuthorFor returns an Author that signs with key for owner, starting from the statements in raws.
// It draws its device and actor IDs from random, and gets the time from now.
func NewAuthorFor(key ed25519.PrivateKey, owner stmt.Key, network stmt.NetworkID, raws [][]byte, random io.Reader, now func() time.Time) (*Author, error) {
	a := &Author{
		Now: now, key: key, owner: owner,
		// Use an open network: the peers check membership.
		state:  NewState(network, stmt.Key{}, NewModel()),
		bursts: map[appspec.DocID]uint64{},
	}
	if _, err := io.ReadFull(random, a.device[:]); err != nil {
		return nil, fmt.Errorf("author: device: %w", err)
	}
	if _, err := io.ReadFull(random, a.actor[:]); err != nil {
		return nil, fmt.Errorf("author: actor: %w", err)
	}
	for i, raw := range raws {
		st, err := stmt.Verify(raw, network)
		if err != nil {
			return nil, fmt.Errorf("author: statement %d: %w", i, err)
		}
		if OwnerOf(st) == a.owner && (st.Kind == stmt.KindOwner || st.Kind == stmt.KindSpec || st.Kind == stmt.KindSecret) {
			// Stale and pending statements are normal, because peers have different sets.
			_, _ = a.state.applyAndRelease(st, nil, time.Time{})
		}
	}
	return a, nil
}

// Owner returns the owner's public key.
func (a *Author) Owner() stmt.Key { return a.owner }

// ErrNotOwner means that an operation needs the owner's key, but the Author has a delegate's.
var ErrNotOwner = errors.New("crdt: this needs the owner's key")

// requireOwnerKey returns ErrNotOwner unless the Author has the owner's key.
func (a *Author) requireOwnerKey() error {
	if key := stmt.KeyOf(a.key); key != a.owner {
		return cmp.Or(a.CheckNotRevoked(), refuseKey(ErrNotOwner, "this needs the owner's key, and %s is a limited key", key))
	}
	return nil
}

// ErrRevokedKey means that the owner has removed the Author's key from its devices.
var ErrRevokedKey = errors.New("the key is revoked")

// CheckNotRevoked returns an error that wraps ErrRevokedKey, ErrNotOwner and stmt.ErrAuthority if the owner has
// removed the Author's key.
func (a *Author) CheckNotRevoked() error {
	if key := stmt.KeyOf(a.key); a.state.isDeviceRemoved(a.owner, key) {
		return refuseKey(errors.Join(ErrRevokedKey, ErrNotOwner, stmt.ErrAuthority), "the owner has revoked the key %s, and cannot add it again", key)
	}
	return nil
}

// keyRefusal tells people why the Author's key may not sign something. Its text lacks that of kind, and
// Authors add no context to it.
type keyRefusal struct {
	kind error
	text string
}

func refuseKey(kind error, format string, args ...any) error {
	return keyRefusal{kind, fmt.Sprintf(format, args...)}
}

func (e keyRefusal) Error() string { return e.text }
func (e keyRefusal) Unwrap() error { return e.kind }

// Instances returns the owner's live instances that this Author knows, sorted by ID.
func (a *Author) Instances() []appspec.Spec { return a.state.View().InstancesOf(a.owner) }

// NextID returns the ID that Create would give spec now.
func (a *Author) NextID(spec appspec.Spec) (string, error) {
	counter, err := a.nextCounter(spec)
	return appspec.InstanceID(a.owner, a.device, counter).String(), err
}

// TakeIDs makes a give new instances the IDs that another Author would have given them. That one must create no more.
func (a *Author) TakeIDs(from *Author) { a.device, a.counter = from.device, from.counter }

// Create creates an instance from spec; it ignores ID, Owner and Generation. Devices whose scopes let
// them deploy it become delegates. Submit all returned statements together. Errors wrap ErrInvalid, ErrQuota or stmt.ErrTooLarge.
func (a *Author) Create(spec appspec.Spec) (id string, raws [][]byte, err error) {
	if err := a.requireOwnerKey(); err != nil {
		return "", nil, err
	}
	if err := spec.Validate(); err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	if o := a.state.owners[a.owner]; o != nil && len(o.live) >= MaxInstances {
		return "", nil, errInstances
	}
	counter, err := a.nextCounter(spec)
	if err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	doc := appspec.InstanceID(a.owner, a.device, counter)
	if spec.Grant != nil {
		spec.Grant = new(*spec.Grant)
		spec.Grant.Key = instancekey.Derive(a.key, doc.String()).Public()
	}
	vals, err := spec.OpsFrom(&appspec.Spec{})
	if err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	st, _, err := a.newRoot(vals, withScopedDelegates(&spec, a.Devices()...), a.device, counter, 1, 1, nil)
	if err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	root, err := stmt.Sign(a.key, st)
	if err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	if raws, err = a.listInstance(doc, counter>>roundShift, false); err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	a.counter++
	if err := a.applyOwn(root); err != nil {
		return "", nil, fmt.Errorf("create: %w", err)
	}
	return doc.String(), append(raws, root), nil
}

// Set calls mutate on a copy of the spec of instance id and signs the difference, if there is one.
// mutate must not change ID, Owner, Generation, Epoch, Term or Frozen. Keys that mutate leaves
// alone keep concurrent changes from other devices.
//
// Set re-roots the document (starts a new epoch with all its values) if its history is long, if it
// has been unchanged for some minutes, or if it is frozen. If two devices re-root at once, one wins
// and the other's Submit fails with ErrStale: load again and retry.
//
// A delegate cannot re-root. It gets ErrNotOwner if the document is full, or if it changes
// Delegates, Takeovers, the hosts or the partition contract. Other errors wrap ErrNotFound, ErrInvalid or
// stmt.ErrTooLarge.
func (a *Author) Set(id string, mutate func(*appspec.Spec)) (raws [][]byte, err error) {
	doc, err := appspec.ParseDocID(id)
	d := a.state.liveDoc(doc)
	if err != nil || d == nil || d.owner != a.owner {
		return nil, fmt.Errorf("set %s: %w", id, ErrNotFound)
	}
	vals, err := a.state.effectiveValues(d)
	if err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	old := &appspec.Spec{}
	old.SetValues(vals)
	signed := old.Fallback
	if err := d.mergeFallback(d.fillMetadata(old)); err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	spec := old.Clone()
	mutate(&spec)
	if spec.Term = old.Term; !slices.Equal(spec.Voters, old.Voters) {
		spec.Term++
	}
	if err := errors.Join(spec.Validate(), appspec.CheckGrantStays(old, &spec)); err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	for _, k := range spec.Delegates {
		if !slices.Contains(old.Delegates, k) && a.state.isDeviceRemoved(a.owner, k) {
			return nil, fmt.Errorf("set %s: %w: device %s was removed permanently and needs a new key", id, stmt.ErrInvalid, k)
		}
	}
	ops, err := spec.OpsFrom(old)
	if err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	spec.Delegates = sortedKeys(spec.Delegates)
	// A repeated command still takes the rivals in, so that one root has their values and nodes can drop them.
	if len(ops) == 0 && slices.Equal(spec.Delegates, old.Delegates) && (len(d.rivals) == 0 || a.requireOwnerKey() != nil) {
		return nil, nil
	}
	if !slices.ContainsFunc(ops, func(op appspec.Op) bool { return op.Key == appspec.KeyFallback }) && fmt.Sprint(signed) != fmt.Sprint(old.Fallback) {
		old.Fallback = signed // this change joins the branches, so it signs the merged fallback
		if ops, err = spec.OpsFrom(old); err != nil {
			return nil, fmt.Errorf("set %s: %w", id, err)
		}
	}
	change, body, err := a.nextStatement(d, old, &spec, vals, ops)
	if _, isRefusal := errors.AsType[keyRefusal](err); isRefusal {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	st, err := stmt.Make(a.key, change)
	if err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	if _, err := a.state.applyAndRelease(st, body.asDecoded(st), time.Time{}); err != nil {
		return nil, fmt.Errorf("set %s: %w", id, err)
	}
	return [][]byte{st.Raw}, nil
}

// sortedKeys returns a sorted copy of keys without duplicates.
func sortedKeys(keys []stmt.Key) []stmt.Key {
	out := slices.Clone(keys)
	slices.SortFunc(out, stmt.Key.Compare)
	return slices.Compact(out)
}

// valuesAfter returns vals with ops applied and without the generation.
func valuesAfter(vals, ops []appspec.Op) []appspec.Op {
	out := append(make([]appspec.Op, 0, len(vals)+len(ops)+1), vals...) // newRoot adds one
	out = slices.DeleteFunc(out, func(v appspec.Op) bool {
		return v.Key == appspec.KeyGeneration || slices.ContainsFunc(ops, func(op appspec.Op) bool { return op.Key == v.Key })
	})
	for _, op := range ops {
		if !appspec.IsNull(op.Value) {
			out = append(out, op)
		}
	}
	return out
}

// nextStatement returns the unsigned change or root that turns old, the spec of d, into now, and its body. before are the
// values of old, and ops the difference.
func (a *Author) nextStatement(d *document, old, now *appspec.Spec, before, ops []appspec.Op) (st stmt.Statement, b specBody, err error) {
	heads, delegates := d.headIDs(), now.Delegates
	// Another Author of the owner may have removed a device that d still names.
	left := slices.DeleteFunc(slices.Clone(delegates), func(k stmt.Key) bool { return a.state.isDeviceRemoved(a.owner, k) })
	epoch := old.Epoch + 1
	vals, err := d.countTurns(valuesAfter(before, ops), old, now)
	if err != nil {
		return st, b, err
	}
	if vals, err = d.markOpenings(vals, old, now); err != nil {
		return st, b, err
	}
	notOwner, burst, isOverruled := a.requireOwnerKey(), a.isBurst(d), false
	if notOwner == nil {
		ops = withMarks(ops, before, vals)
	} else if isOverruled, err = a.state.isOverruled(d, now, ops); err != nil {
		return st, b, err
	}
	isDelegate := slices.Contains(old.Delegates, stmt.KeyOf(a.key))
	root, b, err := a.newRoot(vals, left, d.device, d.counter, epoch, old.Generation+1, heads[:min(len(heads), stmt.MaxDeps)])
	if err != nil {
		return st, b, err
	}
	mustReroot := d.proof != nil || len(heads) > stmt.MaxDeps || len(ops) > MaxOps || !slices.Equal(delegates, old.Delegates) ||
		appspec.NeedsOwner(ops)
	quiet := d.order[len(d.order)-1].time <= a.Now().Add(-rerootQuiet).Unix()
	isFull := len(d.order) >= RerootChanges || d.bytes >= RerootBytes
	shouldReroot := len(d.rivals) > 0 || a.Frugal || quiet || burst || isFull
	switch {
	case notOwner == nil && (mustReroot || shouldReroot || turnsAnyProtection(old, now)):
		if burst {
			a.bursts[d.id] = epoch
		}
		return root, b, nil
	case errors.Is(notOwner, ErrRevokedKey) && !isDelegate:
		return st, b, notOwner
	case notOwner != nil && (appspec.NeedsOwner(ops) || !slices.Equal(delegates, old.Delegates)):
		return st, b, refuseKey(ErrNotOwner,
			"a change of hosts, delegates, voters, the partition contract, the grant, the fence, the networks, the domains, the privacy or the public chain, or a takeover, needs the owner's key, and %s is a limited key",
			stmt.KeyOf(a.key))
	case notOwner != nil && (mustReroot || isOverruled || d.bytes > MaxDocBytes):
		return st, b, refuseKey(ErrNotOwner,
			"the instance takes no such change from a limited key until its owner has changed it again, so this needs the owner's key")
	case notOwner != nil && !isDelegate:
		return st, b, refuseKey(stmt.ErrAuthority, "the limited key %s may not change this instance, because it is not a delegate of it", stmt.KeyOf(a.key))
	}
	// Refuse a change whose result does not fit in a root: the document could never be re-rooted.
	if err := stmt.Fits(root); err != nil {
		return st, b, err
	}
	var seq uint64
	for _, h := range heads {
		seq = max(seq, d.findChange(h).seqOf(a.actor))
	}
	b = specBody{Device: d.device, Counter: d.counter, Actor: a.actor, Root: d.root.id, Ops: ops}
	if notOwner != nil {
		b.Owner = a.owner
	}
	body, err := b.encode()
	return stmt.Statement{
		Kind: stmt.KindSpec, Network: a.state.network, Epoch: d.epoch, Seq: seq + 1,
		Time: a.Now().Unix(), Deps: heads, Body: body,
	}, b, err
}

// isBurst reports whether this Author alone has made many changes since the root. Further changes
// should then be roots, or the document would stay many times its size once it is idle.
func (a *Author) isBurst(d *document) bool {
	if slices.ContainsFunc(d.order[1:], func(c *change) bool { return c.actor != a.actor }) {
		return false
	}
	return len(d.order) > burstChanges || d.root.actor == a.actor && a.bursts[d.id] == d.epoch
}

// newRoot returns an unsigned root with vals, and its body. It takes ownership of vals.
func (a *Author) newRoot(
	vals []appspec.Op, delegates []stmt.Key, device stmt.Key, counter, epoch, generation uint64, heads []stmt.ID,
) (st stmt.Statement, b specBody, err error) {
	ops := append(appspec.MarkContract(vals, len(delegates) > 0), appspec.Op{Key: appspec.KeyGeneration, Value: stmt.AppendUint(nil, generation)})
	appspec.SortOps(ops)
	if len(ops) > MaxOps {
		return st, b, fmt.Errorf("%w: %d keys, at most %d (environment and labels count one each)", stmt.ErrInvalid, len(ops), MaxOps)
	}
	if err := checkDelegates(a.owner, delegates); err != nil {
		return st, b, err
	}
	b = specBody{Device: device, Counter: counter, Actor: a.actor, Ops: ops, Delegates: delegates}
	body, err := b.encode()
	return stmt.Statement{
		Kind: stmt.KindSpec, Network: a.state.network, Author: a.owner, Epoch: epoch, Seq: 1,
		Time: a.Now().Unix(), Deps: heads, Body: body,
	}, b, err
}

// Delete deletes instance id permanently. Errors wrap ErrNotFound or ErrNotOwner.
func (a *Author) Delete(id string) (raws [][]byte, err error) {
	if err := a.requireOwnerKey(); err != nil {
		return nil, err
	}
	doc, err := appspec.ParseDocID(id)
	if err != nil {
		return nil, fmt.Errorf("delete %s: %w", id, ErrNotFound)
	}
	if o := a.state.owners[a.owner]; o == nil || !o.listsInstance(doc) {
		return nil, fmt.Errorf("delete %s: %w", id, ErrNotFound)
	}
	round, _ := a.roundOf(doc)
	if raws, err = a.listInstance(doc, round, true); err != nil {
		return nil, fmt.Errorf("delete %s: %w", id, err)
	}
	return raws, nil
}

// NumDeletions returns how many instances the owner has deleted.
func (a *Author) NumDeletions() (n int) {
	if o := a.state.owners[a.owner]; o != nil {
		n = len(o.dead)
		for _, g := range o.segments() {
			n += int(g.count)
		}
	}
	return n
}

// pageOf spreads an owner's instances of round 0 over 64 pages, each with its own owner statement.
// Their tombstones take 21 bytes and stay forever; with pages, more than 20,000 of them fit.
func pageOf(d appspec.DocID) byte { return d[0] >> 2 }

// signPage signs the page of doc in round 0, with doc listed as live or dead. The result subsumes
// every statement about that page that this Author knows.
func (a *Author) signPage(doc appspec.DocID, dead bool) ([]byte, error) {
	page, deleted := map[appspec.DocID]bool{}, map[appspec.DocID]bool{}
	if o := a.state.owners[a.owner]; o != nil {
		_, deleted = o.mergeInstances()
		page, _ = o.listedIn(segmentOf(doc), 0)
	}
	page[doc], deleted[doc] = dead, dead
	if a.Frugal {
		if raw, err := a.signOwner(a.state.owners[a.owner].mergedPage(doc, deleted)); err == nil {
			return raw, nil
		} // other writers have left more than fits in one statement
	}
	for d := range page { // any order: independent
		page[d] = deleted[d]
		if pageOf(d) != pageOf(doc) {
			delete(page, d)
		}
	}
	return a.signOwner(bodyOfPage(page))
}

// applyOwn applies statements that this Author signed, without checking their signatures.
func (a *Author) applyOwn(raws ...[]byte) error {
	for _, raw := range raws {
		st, err := stmt.Peek(raw, a.state.network)
		if err != nil {
			return err
		}
		if _, err := a.state.applyTrusted(st, time.Time{}); err != nil {
			return err
		}
	}
	return nil
}

func (a *Author) signOwner(b ownerBody) ([]byte, error) {
	return stmt.SignBody(a.key, stmt.Statement{Kind: stmt.KindOwner, Network: a.state.network, Time: a.Now().Unix()}, b)
}
