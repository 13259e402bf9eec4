package crdt

import "github.com/formthefog/formation/crdt/stmt"

// Decoded is the decoded body of an owner, spec or claim statement. Decoding needs no State, so a
// replica that loads its log does it on all cores.
type Decoded struct {
	err error // the statement breaks the rules of its kind

	owner  ownerBody
	opaque bool

	spec   *specBody
	change Change
	root   *Spec // the spec, if the statement is a root

	claim *claimBody
}

// DecodeBody decodes st. The result is empty for other kinds of statement.
func DecodeBody(st *stmt.Statement) *Decoded {
	r := &Decoded{}
	switch st.Kind {
	case stmt.KindOwner:
		r.owner, r.opaque, r.err = decodeOwner(st)
	case stmt.KindClaim:
		r.claim, r.err = decodeClaim(st)
	case stmt.KindSpec:
		if r.spec, r.change, r.err = decodeSpec(st); r.err == nil && r.spec.isRoot() {
			r.root = &Spec{}
			r.root.setValues(r.change.rootValues())
		}
	}
	return r
}

// asDecoded is like DecodeBody for a statement whose body is known to be b.
func (b *specBody) asDecoded(st *stmt.Statement) *Decoded {
	if err := b.validate(st); err != nil {
		return &Decoded{err: err}
	}
	return &Decoded{spec: b, change: b.toChange(st)}
}
