package custody

import (
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Unlocked is all that a replica needs to boot. The guest has verified every part.
type Unlocked struct {
	Network Network
	Launch  Launch
	Node    stmt.Key
	Spec    appspec.Spec // the granted release of the launch
	Pack    *rootnode.Root
	Base    *rootnode.Base
	Key     instancekey.Key
}

// IsLocked reports whether the release shuts its owner out too.
func (u *Unlocked) IsLocked() bool { return u.Pack.Run.Confidential == run.ConfidentialLocked }

// Unlocked returns nil while a replica waits for answers, and always for a key keeper. After an error, the VM
// must end. The error has nothing secret.
func (g *Guest) Unlocked() (*Unlocked, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.unlocked, g.failure
}

func (g *Guest) tryUnlock() {
	if g.start == nil || g.unlocked != nil || g.failure != nil {
		return
	}
	l := g.start.Launch
	held := g.keys[l.Instance]
	if held == nil {
		return
	}
	view := g.known.state.View()
	spec, err := confidentialSpec(view, l.Instance)
	if err != nil {
		g.failure = err
		return
	}
	if !HasEnoughAnswers(&spec, held.from) {
		return
	}
	// The first holder may have known less than a later one.
	u := &Unlocked{Network: g.start.Network, Launch: l, Node: g.evidence.Node, Key: held.key}
	var granted bool
	if u.Spec, granted = findRelease(spec, l, g.start.Previous); !granted {
		g.failure = ErrNotGranted
	} else if u.Pack, u.Base, err = g.start.Roots.Pack(l.Root); err != nil {
		g.failure = err
	} else if !slices.Equal(l.Variables, ReplicaLaunch(view, &u.Spec, u.Pack, l.Slot).Variables) {
		g.failure = fmt.Errorf("%w: it has other secret variables", ErrNotGranted)
	} else if slices.ContainsFunc(l.Variables, run.IsVariablesSecret) {
		g.failure = errors.New("a locked release cannot have bundled variables, because its visitors would not see their names; set each with form secret set --env")
	} else {
		g.unlocked = u
	}
}

// HasEnoughAnswers reports whether a replica may open its disks after answers from these nodes, or the owner. With
// copies it needs a majority of the voters, so that no single host chooses which marks it sees.
func HasEnoughAnswers(spec *appspec.Spec, from []stmt.Key) bool {
	if !spec.HasCopies() || len(spec.Voters) == 0 || slices.Contains(from, spec.Owner) {
		return len(from) > 0
	}
	votes := lists.Count(spec.Voters, func(voter stmt.Key) bool { return slices.Contains(from, voter) })
	return 2*votes > len(spec.Voters)
}

// OpenVariable returns the value of one of the replica's sealed variables. Its launch has measured the box.
func (u *Unlocked) OpenVariable(v variable.Sealed) (string, error) {
	value, _, err := v.OpenAs(u.Key.Identity())
	return value, err
}

// Secret is a decrypted secret.
type Secret struct {
	Name  string
	Env   bool
	Frame seal.Frame
}

// Secrets returns the current secrets of an unlocked replica's release. A locked one gets only the variables of its
// launch, and no private files of a commit.
func (g *Guest) Secrets() (all []Secret, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.unlocked
	if u == nil {
		return nil, errNotUnlocked
	}
	view, identity := g.known.state.View(), u.Key.Identity()
	if _, err := confidentialSpec(view, u.Launch.Instance); err != nil {
		return nil, err
	}
	secrets, _ := view.ReleaseSecrets(&u.Spec)
	for _, s := range secrets {
		if s.Name == appspec.BackupsSecret || u.IsLocked() && (s.Env && !slices.Contains(u.Launch.Variables, s.Name) || run.PrivateArchiveOf(s.Name) != "") {
			continue
		}
		frame, err := seal.Open(identity, s.Box, s.Sum)
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w; set it again with a current version of form", s.Name, err)
		}
		all = append(all, Secret{s.Name, s.Env, frame})
	}
	return all, nil
}

var errNotUnlocked = errors.New("the guest does not have its key yet")

// Public returns what a stranger needs, besides the evidence, to check an unlocked replica: the statements
// without any secret, and the root nodes of the pack and its base.
func (g *Guest) Public() (statements [][]byte, roots Roots, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.unlocked
	if u == nil {
		return nil, nil, errNotUnlocked
	}
	doc, err := appspec.ParseDocID(u.Launch.Instance)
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
