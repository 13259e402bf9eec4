package crdt

import (
	"fmt"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Decoded is the decoded body of a statement. Only the fields for its kind are set. Decoding needs no
// State, so a replica that loads its log does it on all cores.
type Decoded struct {
	err error // the statement breaks the rules of its kind

	owner  ownerBody
	opaque bool

	spec   *specBody
	change Change
	root   *appspec.Spec // the spec, if the statement is a root

	node  *Node
	floor Version

	claim       *claimBody
	secret      *secretBody
	record      *recordBody
	base        *stmt.BaseBody
	vouch       *appspec.Vouch
	publication *Publication
	sealed      *Sealed
}

// DecodeBody decodes st. The result is empty for a member statement or an unknown kind.
func DecodeBody(st *stmt.Statement) *Decoded {
	r := &Decoded{}
	switch st.Kind {
	case stmt.KindOwner:
		r.owner, r.opaque, r.err = decodeOwner(st)
	case stmt.KindNode:
		r.node, r.floor, r.err = decodeNode(st)
	case stmt.KindClaim:
		r.claim, r.err = decodeClaim(st)
	case stmt.KindSecret:
		r.secret, r.err = decodeSecret(st)
	case stmt.KindRecord:
		r.record, r.err = unmarshalBody[recordBody](st)
	case stmt.KindBase:
		r.base, r.err = unmarshalBody[stmt.BaseBody](st)
	case stmt.KindVouch:
		r.vouch, r.err = decodeVouch(st)
	case stmt.KindPublish:
		r.publication, r.err = decodePublication(st)
	case stmt.KindSealed:
		r.sealed, r.err = decodeSealed(st)
	case stmt.KindSpec:
		if r.spec, r.change, r.err = decodeSpec(st); r.err == nil && r.spec.isRoot() {
			r.root = &appspec.Spec{}
			r.root.SetValues(r.change.rootValues())
		}
	}
	return r
}

// unmarshalBody decodes the body of st, without the rules of its kind. Errors wrap ErrInvalid.
func unmarshalBody[T any](st *stmt.Statement) (*T, error) {
	var b T
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return nil, fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	return &b, nil
}

// asDecoded is like DecodeBody for a statement whose body is known to be b.
func (b *specBody) asDecoded(st *stmt.Statement) *Decoded {
	if err := b.validate(st); err != nil {
		return &Decoded{err: err}
	}
	return &Decoded{spec: b, change: b.toChange(st)}
}
