package crdt

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// LimitError means that a change would give its author more of something than a key may have. It matches ErrQuota.
type LimitError struct {
	Limit int
	Of    string // a plural
}

func (e LimitError) Error() string { return fmt.Sprintf("a key can have at most %d %s", e.Limit, e.Of) }

// Unwrap returns ErrQuota.
func (e LimitError) Unwrap() error { return ErrQuota }

// DeletingInstancesHelps reports whether the author gains room by deleting instances.
func (e LimitError) DeletingInstancesHelps() bool { return e == errInstances || e == errOwnerSecrets }

var (
	errInstances    = LimitError{MaxInstances, "instances"}
	errOwnerSecrets = LimitError{maxOwnerSecrets, "secrets in all its instances, including removed secrets"}
)

// addition is a record that a statement would add to those that one limit counts.
type addition struct {
	limit LimitError
	held  int // before it
	name  any
}

// CheckLimits returns a LimitError if a client's statements would take their author past a limit. The merge would
// accept them, and might push out older records. A client cannot prevent that, because others sign at the same moment.
func (s Local) CheckLimits(sts []*stmt.Statement) error {
	added := map[stmt.Key][]addition{}
	for _, st := range sts {
		for _, a := range s.additionsOf(st) {
			if slices.Contains(added[st.Author], a) {
				continue
			}
			added[st.Author] = append(added[st.Author], a)
			if a.held+lists.Count(added[st.Author], func(o addition) bool { return o.limit == a.limit }) > a.limit.Limit {
				return a.limit
			}
		}
	}
	return nil
}

// additionsOf counts a new instance by its root, because a page also repeats what other nodes have accepted. A deletion
// must pass even then.
func (s *State) additionsOf(st *stmt.Statement) (all []addition) {
	if st.Kind == stmt.KindClaim || st.Kind == stmt.KindNode || s.ids.has(st.ID) {
		return nil
	}
	o := s.owners[st.Author]
	switch read := DecodeBody(st); {
	case read.err != nil: // the merge reports it
	case st.Kind == stmt.KindSpec && read.spec.isRoot() && o != nil:
		if id := read.spec.instanceID(st.Author); !o.live[id] && !o.isDeleted(id, read.spec.Counter) {
			all = append(all, addition{errInstances, len(o.live), id})
		}
	case st.Kind == stmt.KindSecret:
		if id := read.secret.instanceID(st.Author); s.secrets[id][read.secret.Name] == nil && !read.secret.Gone {
			all = append(all, addition{errOwnerSecrets, s.countSecrets(st.Author), [2]any{id, read.secret.Name}})
		}
	case st.Kind == stmt.KindOwner && len(read.owner.Devices) > 0 && o != nil:
		return o.addedDevices(read.owner)
	case st.Kind == stmt.KindBase && s.bases[baseKey{st.Author, read.base.Name}] == nil:
		all = append(all, addition{LimitError{s.limits.bases, "names of bases"}, len(s.baseNames[st.Author]), read.base.Name})
	case st.Kind == stmt.KindVouch:
		had, _ := s.vouchers.get(st.Author)
		if _, isKnown := had.For(read.vouch.Node); !isKnown {
			all = append(all, addition{LimitError{s.limits.vouches, "vouches"}, len(had.List), read.vouch.Node})
		}
	}
	return all
}

func (o *ownerState) addedDevices(page ownerBody) (all []addition) {
	listed, gone := o.mergeDevices()
	if slices.ContainsFunc(page.Gone, func(k stmt.Key) bool { return !gone[k] }) {
		return nil // nothing may delay a removal
	}
	for _, d := range page.Devices {
		limit := LimitError{MaxDevices, "devices"}
		if d.isNode() {
			limit = LimitError{MaxOwnNodes, "confirmed nodes"}
		}
		if _, isListed := listed[d.Key]; !isListed && !gone[d.Key] {
			all = append(all, addition{limit, countDevices(listed, d.isNode()), d.Key})
		}
	}
	return all
}
