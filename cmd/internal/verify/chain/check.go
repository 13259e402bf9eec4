package chain

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Expected is what the reader knows from elsewhere. Each field may be zero.
type Expected struct {
	Owner stmt.Key // of the instance, or else the pack's author
	Site  string   // the host name that served the chain as its own, in lower case
}

// Check verifies a chain. The caller may add the links about the pack's files and source.
func Check(c *Chain, want Expected) *Report {
	r := &Report{}
	view, ok := r.checkStatements(c)
	if !ok {
		return r
	}
	spec, ok := view.Instance(c.Instance)
	if !ok {
		r.Add(KindOrder, Failed, "no member of the network orders an instance %.40q; it may be deleted", c.Instance)
		return r
	}
	r.Owner, r.Instance, r.Name, r.Pack, r.namesHosts = spec.Owner, spec.ID, spec.Name, spec.Pack, len(spec.Operators) > 0
	r.checkSite(want.Site, &spec)
	r.checkOwner("it belongs to", spec.Owner, want.Owner)
	r.checkOrder(&spec)
	if len(c.Roots) > 0 {
		r.checkRoots(c.Roots)
	} else {
		r.Add(KindPack, Unchecked, "the chain has only the pack's CID")
	}
	r.checkClaims(&spec, view.Claims(spec.ID))
	r.Add(KindEvidence, Unchecked, "none: no processor attests to what the nodes say")
	return r
}

// CheckPack verifies the roots of a pack and its base, or the root of a base.
func CheckPack(roots []store.SignedRoot, want Expected) *Report {
	r := &Report{}
	if r.checkRoots(roots); !r.Author.IsZero() {
		r.checkOwner("it was signed by", r.Author, want.Owner)
	}
	return r
}

func (r *Report) checkStatements(c *Chain) (*crdt.View, bool) {
	network := c.Network()
	state := crdt.NewState(network, c.Root, crdt.NewModel())
	for n, raw := range c.Statements {
		// Without a time, the state does not refuse members whose ticket has expired since they joined.
		_, err := state.Apply(raw, time.Time{})
		st, readErr := stmt.Reread(raw)
		if err = cmp.Or(err, readErr); err != nil {
			r.Add(KindNetwork, Failed, "statement %d of %d is not valid: %v", n+1, len(c.Statements), err)
			return nil, false
		}
		if at := time.Unix(st.Time, 0).UTC(); at.After(r.AsOf) {
			r.AsOf = at
		}
	}
	r.Network = network.Short()
	members := "members of network " + r.Network + ", whose root key is " + c.Root.String()
	if c.Root.IsZero() {
		members = "keys of the open network " + r.Network
	}
	r.Add(KindNetwork, OK, "%s, signed by %s", phrase.Count(len(c.Statements), "statement"), members)
	return state.View(), true
}

// checkSite knows the names of package routes: APP.DOMAIN and APP.OWNER.DOMAIN.
func (r *Report) checkSite(site string, spec *crdt.Spec) {
	if site == "" {
		return
	}
	app, rest, _ := strings.Cut(site, ".")
	owner, _, _ := strings.Cut(rest, ".")
	ownLabel := names.Label(spec.Owner)
	if namesOwner := len(owner) == len(ownLabel) && strings.HasPrefix(owner, "k51"); namesOwner && (owner != ownLabel || app != spec.Name) {
		r.Add(KindSite, Failed, "%s serves the chain of another instance, %s.%s", site, spec.Name, ownLabel)
		return
	}
	r.Add(KindSite, Unchecked, "%s serves this chain; nothing proves that its pages come from this instance", site)
}

func (r *Report) checkOwner(relation string, is, want stmt.Key) {
	switch {
	case want.IsZero():
		r.Add(KindOwner, Unchecked, "%s the key %s; anybody can make a key, so compare it with one that you know", relation, is)
	case is != want:
		r.Add(KindOwner, Failed, "%s the key %s, not %s", relation, is, want)
	default:
		r.Add(KindOwner, OK, "%s the expected key %s", relation, is)
	}
}

func (r *Report) checkOrder(spec *crdt.Spec) {
	by := "the owner"
	if spec.ChangedBy != spec.Owner {
		by = "the owner's delegate " + spec.ChangedBy.String()
	}
	switch {
	case spec.Frozen:
		r.Add(KindOrder, Failed, "two different statements were signed for one change of %s", spec.Name)
	case len(spec.Critical) > 0:
		r.Add(KindOrder, Failed, "%s has settings that this version cannot check: %q", spec.Name, spec.Critical)
	case spec.Phase == crdt.PhaseStopped || spec.Replicas == 0:
		r.Add(KindOrder, Failed, "%s has stopped %s", by, spec.Name)
	default:
		// Variables can change what a program does, and a rebuild does not see them.
		variables := ""
		if len(spec.Env) > 0 {
			variables = ", with the variables " + strings.Join(slices.Sorted(maps.Keys(spec.Env)), ", ")
		}
		r.Add(KindOrder, OK, "%s orders %s of %s as %s%s", by, phrase.Count(spec.Replicas, "replica"), spec.Pack, spec.Name, strings.ToValidUTF8(variables, "?"))
	}
}

func (r *Report) checkRoots(roots []store.SignedRoot) {
	if len(roots) == 0 {
		r.Add(KindPack, Failed, "it has no root")
		return
	}
	id, pack, base, err := roots[0].Open()
	switch {
	case err != nil:
		r.Add(KindPack, Failed, "%v", err)
		return
	case r.Instance != "" && (id.String() != r.Pack || pack == nil):
		r.Add(KindPack, Failed, "%s is not the pack that the owner orders", id)
		return
	case pack == nil && len(roots) == 1:
		r.Pack, r.Name, r.Author = id.String(), base.Name, stmt.Key(base.Author)
		r.Add(KindBase, OK, "%s is %s, signed by %s", id, base.Name, r.Author)
		return
	case pack == nil || len(roots) != 2:
		r.Add(KindPack, Failed, "it has %d roots, instead of a pack's and its base's", len(roots))
		return
	}
	r.Pack, r.Name, r.Author = id.String(), cmp.Or(r.Name, pack.Name), stmt.Key(pack.Author)
	author := r.Author.String()
	if r.Author == r.Owner {
		author = "the owner"
	}
	r.Add(KindPack, OK, "%s has %s, and is signed by %s", id, phrase.Count(len(pack.Layers), "layer"), author)
	switch id, _, base, err = roots[1].Open(); {
	case err != nil:
		r.Add(KindBase, Failed, "%v", err)
	case id != pack.Base || base == nil:
		r.Add(KindBase, Failed, "%s is not the pack's base", id)
	default:
		r.Add(KindBase, OK, "%s is %s, signed by %s", id, base.Name, stmt.Key(base.Author))
	}
}

// checkClaims judges every claim, not only the one that wins its slot: in a partition, both serve.
func (r *Report) checkClaims(spec *crdt.Spec, claims []crdt.Claim) {
	for _, c := range claims {
		switch runs := c.Phase == crdt.ClaimRunning || c.Phase == crdt.ClaimUnhealthy || c.Phase == crdt.ClaimDraining; {
		case !runs:
			r.Add(KindClaim, Unchecked, "replica %d: node %s runs nothing; its phase is %.20q", c.Slot, c.Node, c.Phase)
		case c.Accel == "fake":
			r.Add(KindClaim, Failed, "replica %d: node %s only pretends to run it, with the fake VM driver", c.Slot, c.Node)
		case c.Pack != spec.Pack:
			r.Add(KindClaim, Failed, "replica %d: node %s runs another pack, %.80q; a release may be under way or undone", c.Slot, c.Node, c.Pack)
		case c.Release.Undone != "":
			r.Add(KindClaim, Failed, "replica %d: node %s has gone back to the settings of the previous release", c.Slot, c.Node)
		default:
			r.Add(KindClaim, OK, "replica %d: node %s says that it runs the pack", c.Slot, c.Node)
			if !slices.Contains(r.Nodes, c.Node) {
				r.Nodes = append(r.Nodes, c.Node)
			}
		}
	}
	if len(r.Nodes) == 0 && r.Holds() {
		r.Add(KindClaim, Failed, "no node says that it runs the pack")
	}
}
