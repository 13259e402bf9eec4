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
	seen := map[stmt.ID]bool{}
	for _, raw := range g.known.state.GrantStatements(doc, []stmt.Key{u.Node}) {
		st, err := stmt.Reread(raw)
		if err != nil {
			return nil, nil, err
		}
		if st.Kind != stmt.KindSecret && !seen[st.ID] {
			seen[st.ID], statements = true, append(statements, raw)
		}
	}
	_, pack, packErr := g.start.Roots.find(u.Launch.Root)
	_, base, baseErr := g.start.Roots.find(u.Pack.Base.String())
	return statements, Roots{pack, base}, errors.Join(packErr, baseErr)
}
