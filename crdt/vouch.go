package crdt

import (
	"crypto/ed25519"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of vouches.
const (
	// MaxVouches is for how many nodes one key may vouch, including those for which it has stopped.
	MaxVouches = 256
	// MaxVouchInstances is the most entries of Vouch.Had.
	MaxVouchInstances = 256
)

func validateVouch(v appspec.Vouch) error {
	switch {
	case v.Node.IsZero() || v.CPUs < 0:
		return fmt.Errorf("%w: a vouch without a node, or with %d CPUs", stmt.ErrInvalid, v.CPUs)
	case !appspec.IsValidWord(v.Region) || !appspec.IsValidWord(v.Domain):
		return fmt.Errorf("%w: a region or failure domain of more than %d bytes", stmt.ErrInvalid, appspec.MaxWord)
	case len(v.Had) > MaxVouchInstances || len(v.Had) > 0 && !v.Withdrawn || !slices.IsSortedFunc(v.Had, compareDocs):
		return fmt.Errorf("%w: the %d instances of a vouch", stmt.ErrInvalid, len(v.Had))
	}
	return nil
}

// SignVouch signs v. It replaces key's vouch for that node if v.Seq is higher. Errors wrap ErrInvalid.
func SignVouch(key ed25519.PrivateKey, network stmt.NetworkID, v appspec.Vouch) ([]byte, error) {
	v.Had = slices.SortedFunc(slices.Values(v.Had), compareDocs)
	if err := validateVouch(v); err != nil {
		return nil, err
	}
	return stmt.SignBody(key, stmt.Statement{Kind: stmt.KindVouch, Network: network, Epoch: 1, Seq: v.Seq}, v)
}

func decodeVouch(st *stmt.Statement) (*appspec.Vouch, error) {
	v, err := unmarshalBody[appspec.Vouch](st)
	if err != nil {
		return nil, err
	}
	v.Seq = st.Seq
	return v, validateVouch(*v)
}

// voucher has the vouches of one key. It is replaced, never modified, so Views and forks share it.
type voucher struct {
	appspec.Vouches
	recs []rec // in the order of List
}

func (s *State) applyVouch(st *stmt.Statement, read *Decoded) (bool, error) {
	v := *read.vouch
	old, _ := s.vouchers.get(st.Author)
	next, r := voucher{appspec.Vouches{By: st.Author, List: slices.Clone(old.List)}, slices.Clone(old.recs)}, recOf(st)
	at, known := slices.BinarySearchFunc(next.List, v, func(a, b appspec.Vouch) int { return a.Node.Compare(b.Node) })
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
		s.setVoucher(voucher{By: by})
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
		if iv, _ := s.insts.get(d.text); iv != nil && iv.spec != nil && slices.ContainsFunc(iv.spec.Vouchers(), isDirty) {
			s.dirtyInst[id] = struct{}{}
		}
	}
	s.dirtyVouchers = resetSet(s.dirtyVouchers)
}

// vouchesFor returns the value of Spec.Vouches.
func (s *State) vouchesFor(spec *appspec.Spec) (out []appspec.Vouches) {
	for _, k := range spec.Vouchers() {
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
func (s *State) vouchStatements(instances []appspec.DocID, nodes []stmt.Key) (raws [][]byte, signers []stmt.Key) {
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
func (v *View) VouchesBy(key stmt.Key) appspec.Vouches {
	list, _ := v.vouchers.get(key)
	return list.Vouches
}

// Vouchers returns the vouches of all keys, sorted by key. The caller owns the slice.
func (v *View) Vouchers() (out []appspec.Vouches) {
	for _, list := range v.vouchers.all() {
		out = append(out, list.Vouches)
	}
	slices.SortFunc(out, func(a, b appspec.Vouches) int { return a.By.Compare(b.By) })
	return out
}

// VouchStatements returns the raw form of VouchesBy.
func (v *View) VouchStatements(key stmt.Key) [][]byte {
	list, _ := v.vouchers.get(key)
	return rawsOf(list.recs)
}
