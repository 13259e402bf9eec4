package custody

import (
	"errors"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Public returns what a stranger needs, besides the evidence, to check an unlocked replica: the statements
// without any secret, and the root nodes of the pack and its base.
func (g *Guest) Public() (statements [][]byte, roots Roots, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.unlocked
	if u == nil {
		return nil, nil, errNotUnlocked
	}
	doc, err := crdt.ParseDocID(u.Launch.Instance)
	if err != nil {
		return nil, nil, err
	}
	seen := map[string]bool{}
	for _, raw := range g.known.state.GrantStatements(doc, []stmt.Key{u.Node}) {
		st, err := stmt.Reread(raw)
		if err != nil {
			return nil, nil, err
		}
		if st.Kind != stmt.KindSecret && !seen[string(raw)] {
			seen[string(raw)], statements = true, append(statements, raw)
		}
	}
	roots, err = g.start.Roots.Only(u.Launch.Root)
	return statements, roots, err
}

// Only returns the root nodes of one confidential pack and its base.
func (r Roots) Only(pack string) (Roots, error) {
	root, _, err := r.Pack(pack)
	if err != nil {
		return nil, err
	}
	_, packNode, packErr := r.find(pack)
	_, baseNode, baseErr := r.find(root.Base.String())
	return Roots{packNode, baseNode}, errors.Join(packErr, baseErr)
}
