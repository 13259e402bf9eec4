package crdt

import (
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// rec is a stored statement: its bytes and the envelope fields that merging needs.
type rec struct {
	id     stmt.ID
	raw    []byte
	author stmt.Key
	epoch  uint64
	seq    uint64
}

func recOf(st *stmt.Statement) rec {
	return rec{id: st.ID, raw: st.Raw, author: st.Author, epoch: st.Epoch, seq: st.Seq}
}

func rawsOf(recs []rec) [][]byte {
	return lists.Map(recs, func(r rec) []byte { return r.raw })
}

// supersedes reports whether the register statement r replaces old. The higher (epoch, seq) wins.
// Only an equivocating author causes a tie; the higher ID then wins, so that replicas still agree.
func (r rec) supersedes(old rec) bool {
	if r.epoch != old.epoch {
		return r.epoch > old.epoch
	}
	if r.seq != old.seq {
		return r.seq > old.seq
	}
	return r.id.Compare(old.id) > 0
}

func (r rec) isBefore(m Version) bool {
	return r.epoch < m.Epoch || (r.epoch == m.Epoch && r.seq < m.Seq)
}
