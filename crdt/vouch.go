package crdt

import (
	"crypto/ed25519"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of vouches.
const (
	// MaxVouches is for how many nodes one key may vouch, including those for which it has stopped.
	MaxVouches = 256
	// MaxVouchInstances is the most entries of Vouch.Had.
	MaxVouchInstances = 256
)

// Vouch is a key's statement that a node may run the instances that name this key as a host. It counts
// until its author withdraws it: an expiry would stop apps because somebody was on holiday.
type Vouch struct {
	Node stmt.Key `cbor:"node"`
	// CPUs and Memory are the most that count of what the node offers. Zero means no limit.
	CPUs   int    `cbor:"cpus,omitempty"`
	Memory uint64 `cbor:"mem,omitempty"`
	// Region and Domain, the failure domain, replace what the node says, even if they are empty.
	Region string `cbor:"region,omitempty"`
	Domain string `cbor:"domain,omitempty"`

	// Withdrawn ends the vouch. Had then lists, ascending, the instances whose data the node had at that
	// time. Their replicas do not start empty on another node; see View.Stranded.
	Withdrawn bool    `cbor:"gone,omitempty"`
	Had       []DocID `cbor:"had,omitempty"`

	// Seq orders the vouches of one key for one node. It is in the envelope.
	Seq uint64 `cbor:"-"`
}

// Vouches are all vouches of one key. A View never modifies them.
type Vouches struct {
	By   stmt.Key
	List []Vouch // sorted by node
	Sum  stmt.ID // differs whenever List does
}

// For returns the vouch for a node, which may be withdrawn.
func (l Vouches) For(node stmt.Key) (Vouch, bool) {
	i, ok := slices.BinarySearchFunc(l.List, node, func(v Vouch, k stmt.Key) int { return v.Node.Compare(k) })
	if !ok {
		return Vouch{}, false
	}
	return l.List[i], true
}

func (v Vouch) validate() error {
	switch {
	case v.Node.IsZero() || v.CPUs < 0:
		return fmt.Errorf("%w: a vouch without a node, or with %d CPUs", ErrInvalid, v.CPUs)
	case !isValidWord(v.Region) || !isValidWord(v.Domain):
		return fmt.Errorf("%w: a region or failure domain of more than %d bytes", ErrInvalid, MaxWord)
	case len(v.Had) > MaxVouchInstances || len(v.Had) > 0 && !v.Withdrawn || !slices.IsSortedFunc(v.Had, compareDocs):
		return fmt.Errorf("%w: the %d instances of a vouch", ErrInvalid, len(v.Had))
	}
	return nil
}

// SignVouch signs v. It replaces key's vouch for that node if v.Seq is higher. Errors wrap ErrInvalid.
func SignVouch(key ed25519.PrivateKey, network stmt.NetworkID, v Vouch) ([]byte, error) {
	v.Had = slices.SortedFunc(slices.Values(v.Had), compareDocs)
	if err := v.validate(); err != nil {
		return nil, err
	}
	return stmt.SignBody(key, stmt.Statement{Kind: stmt.KindVouch, Network: network, Epoch: 1, Seq: v.Seq}, v)
}

func decodeVouch(st *stmt.Statement) (*Vouch, error) {
	v, err := unmarshalBody[Vouch](st)
	if err != nil {
		return nil, err
	}
	v.Seq = st.Seq
	return v, v.validate()
}

// voucher has the vouches of one key. It is replaced, never modified, so Views and forks share it.
type voucher struct {
	Vouches
	recs []rec // in the order of List
}

func (s *State) applyVouch(st *stmt.Statement, read *Decoded) (bool, error) {
	v := *read.vouch
	old, _ := s.vouchers.get(st.Author)
	next, r := voucher{Vouches{By: st.Author, List: slices.Clone(old.List)}, slices.Clone(old.recs)}, recOf(st)
	at, known := slices.BinarySearchFunc(next.List, v, func(a, b Vouch) int { return a.Node.Compare(b.Node) })
	switch {
	case known && !r.supersedes(next.recs[at]):
		return false, fmt.Errorf("%w: vouch of %s for %s", ErrStale, st.Author, v.Node)
	case known:
		s.ids.drop(next.recs[at].id)
		next.List[at], next.recs[at] = v, r
	case at >= s.limits.vouches:
		return false, fmt.Errorf("%w: %d vouches of %s", ErrQuota, at, st.Author)
	default:
		next.List, next.recs = slices.Insert(next.List, at, v), slices.Insert(next.recs, at, r)
	}
	if last := s.limits.vouches; len(next.List) > last {
		s.ids.drop(next.recs[last].id)
		next.List, next.recs = next.List[:last], next.recs[:last]
	}
	s.setVoucher(next)
	return true, nil
}

func (s *State) setVoucher(v voucher) {
	for _, r := range v.recs {
		for i := range v.Sum {
			v.Sum[i] ^= r.id[i]
		}
	}
	if len(v.List) == 0 {
		s.vouchers.delete(v.By)
	} else {
		s.vouchers.set(v.By, v)
	}
	s.dirtyVouchers[v.By] = struct{}{}
}

// removeVouches removes the vouches of a key, and returns their statements.
func (s *State) removeVouches(by stmt.Key) (raws [][]byte) {
	old, has := s.vouchers.get(by)
	for _, r := range old.recs {
		s.ids.drop(r.id)
		raws = append(raws, r.raw)
	}
	if has {
		s.setVoucher(voucher{Vouches: Vouches{By: by}})
	}
	return raws
}

// markVouchedInstances makes the next View rebuild the instances whose Spec.Vouches have changed.
func (s *State) markVouchedInstances() {
	if len(s.dirtyVouchers) == 0 {
		return
	}
	isDirty := func(k stmt.Key) bool { _, is := s.dirtyVouchers[k]; return is }
	for id, d := range s.docs.all() { // any order: a set
		if iv, _ := s.insts.get(d.text); iv != nil && iv.spec != nil && slices.ContainsFunc(iv.spec.vouchers(), isDirty) {
			s.dirtyInst[id] = struct{}{}
		}
	}
	s.dirtyVouchers = resetSet(s.dirtyVouchers)
}

// vouchesFor returns the value of Spec.Vouches.
func (s *State) vouchesFor(spec *Spec) (out []Vouches) {
	for _, k := range spec.vouchers() {
		if v, has := s.vouchers.get(k); has {
			out = append(out, v.Vouches)
		}
	}
	return out
}

func (s *State) indexVouches(x *indexer) {
	for by, v := range s.vouchers.all() { // any order: the index is sorted
		for i, r := range v.recs {
			x.listStatement(r, classRegister, rankBase, stmt.KindVouch, by[:], v.List[i].Node[:])
		}
	}
}

// vouchStatements returns the vouches for nodes by the keys that the given instances name, and the
// keys that signed them.
func (s *State) vouchStatements(instances []DocID, nodes []stmt.Key) (raws [][]byte, signers []stmt.Key) {
	view, named := s.View(), map[stmt.Key]bool{}
	for _, id := range instances {
		spec, _ := view.Instance(id.String())
		for _, k := range spec.Operators {
			named[k] = true
		}
	}
	for _, by := range slices.SortedFunc(maps.Keys(named), stmt.Key.Compare) {
		v, _ := s.vouchers.get(by)
		before := len(raws)
		for i, vouch := range v.List {
			if slices.Contains(nodes, vouch.Node) {
				raws = append(raws, v.recs[i].raw)
			}
		}
		if len(raws) > before {
			signers = append(signers, by)
		}
	}
	return raws, signers
}

// VouchesBy returns the vouches that a key has signed.
func (v *View) VouchesBy(key stmt.Key) Vouches {
	list, _ := v.vouchers.get(key)
	return list.Vouches
}

// Vouchers returns the vouches of all keys, sorted by key. The caller owns the slice.
func (v *View) Vouchers() (out []Vouches) {
	for _, list := range v.vouchers.all() {
		out = append(out, list.Vouches)
	}
	slices.SortFunc(out, func(a, b Vouches) int { return a.By.Compare(b.By) })
	return out
}

// VouchStatements returns the raw form of VouchesBy.
func (v *View) VouchStatements(key stmt.Key) [][]byte {
	list, _ := v.vouchers.get(key)
	return rawsOf(list.recs)
}
