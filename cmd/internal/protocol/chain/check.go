package chain

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Expected is what the reader knows from elsewhere. Each field may be zero.
type Expected struct {
	Owner stmt.Key // of the instance, or else the pack's author
	Site  string   // the host name that served the chain as its own, in lower case
	// SiteKey is the TLS key of the connection to Site on which the chain came. It is nil without TLS, and
	// after a redirect. Distrust says why browsers would refuse its certificate, as in "is self-signed".
	SiteKey  []byte
	Distrust string
	Now      time.Time // when the certificates of processors must be valid
	Vendor   [][]byte  // nil outside tests; see custody.Verifier

	without string // for tests: the name of a check to leave out
}

type checker struct {
	*Report
	want Expected
}

// fails adds a failed link if isBad. A test leaves out each name in turn, and demands that a bad chain then holds.
func (k *checker) fails(name string, isBad bool, kind Kind, format string, args ...any) bool {
	if !isBad || name == k.want.without {
		return false
	}
	k.failedCheck = name
	k.Add(kind, Failed, format, args...)
	return true
}

// Check verifies a chain. The caller may add the links about the pack's files, runtime and source.
func Check(c *Chain, want Expected) *Report {
	k := &checker{&Report{}, want}
	view, ok := k.checkStatements(c)
	if !ok {
		return k.Report
	}
	spec, ok := view.Instance(c.Instance)
	k.fails("instance", !ok, KindOrder, "no member of the network orders an instance %.40q; it may be deleted", c.Instance)
	if !ok {
		return k.Report
	}
	k.Owner, k.Instance, k.Name, k.Pack = spec.Owner, spec.ID, spec.Name, spec.Pack
	k.checkOwner("it belongs to", spec.Owner)
	k.checkOrder(&spec)
	if len(c.Roots) > 0 {
		k.checkRoots(c.Roots)
	} else {
		k.Add(KindPack, Unchecked, "the chain has the pack's CID, but not its author's signature")
	}
	if spec.Grant != nil {
		k.checkConfidential(c, view, &spec)
		return k.Report
	}
	k.checkSite(&spec)
	k.checkClaims(&spec, view.Claims(spec.ID))
	hasEvidence := len(c.Evidence) > 0 || len(c.Booted) > 0 || c.Site != nil
	if !k.fails("stray evidence", hasEvidence, KindEvidence, "%s is not confidential, so no evidence can be its own", spec.Name) {
		k.Add(KindEvidence, Unchecked, "none: no processor attests to what the nodes say")
	}
	return k.Report
}

// CheckPack verifies the roots of a pack and its base, or the root of a base.
func CheckPack(roots []store.SignedRoot, want Expected) *Report {
	k := &checker{&Report{}, want}
	k.checkRoots(roots)
	if !k.Author.IsZero() {
		k.checkOwner("it was signed by", k.Author)
	}
	return k.Report
}

func (k *checker) checkStatements(c *Chain) (*crdt.View, bool) {
	network := c.Network()
	state := crdt.NewState(network, c.Root, crdt.NewModel())
	for n, raw := range c.Statements {
		// Without a time, the state does not refuse members whose ticket has expired since they joined.
		_, err := state.Apply(raw, time.Time{})
		st, readErr := stmt.Reread(raw)
		err = cmp.Or(err, readErr)
		if k.fails("statement", err != nil, KindNetwork, "statement %d of %d is not valid: %v", n+1, len(c.Statements), err) || readErr != nil {
			return nil, false
		}
		if at := time.Unix(st.Time, 0).UTC(); at.After(k.AsOf) {
			k.AsOf = at
		}
	}
	k.Network = network.Short()
	members := "members of network " + k.Network + ", whose root key is " + c.Root.String()
	if c.Root.IsZero() {
		members = "keys of the open network " + k.Network
	}
	k.Add(KindNetwork, OK, "%s, signed by %s", phrase.Count(len(c.Statements), "statement"), members)
	return state.View(), true
}

// checkSite refuses only a name with an owner in it. A proxy of the owner may serve any other name.
func (k *checker) checkSite(spec *appspec.Spec) {
	site := k.want.Site
	if site == "" {
		return
	}
	_, rest, _ := strings.Cut(site, ".")
	label, _, _ := strings.Cut(rest, ".")
	_, namesOwner := names.ParseLabel(label)
	isOfAnother := namesOwner && !names.IsSiteOf(site, spec.Name, spec.Owner)
	if !k.fails("site", isOfAnother, KindSite, "%s serves the chain of another instance, %s.%s", site, spec.Name, names.Label(spec.Owner)) {
		k.Add(KindSite, Unchecked, "%s serves this chain; nothing proves that its pages come from this instance", site)
	}
}

func (k *checker) checkOwner(relation string, is stmt.Key) {
	switch want := k.want.Owner; {
	case want.IsZero():
		k.Add(KindOwner, Unchecked, "%s the key %s; anybody can make a key, so compare it with one that you know", relation, is)
	case k.fails("owner", is != want, KindOwner, "%s the key %s, not %s", relation, is, want):
	default:
		k.Add(KindOwner, OK, "%s the expected key %s", relation, is)
	}
}

func (k *checker) checkOrder(spec *appspec.Spec) {
	by := "the owner"
	if spec.ChangedBy != spec.Owner {
		by = "the owner's delegate " + spec.ChangedBy.String()
	}
	switch {
	case k.fails("frozen", spec.Frozen, KindOrder, "two different statements were signed for one change of %s", spec.Name):
	case k.fails("critical", len(spec.Critical) > 0, KindOrder, "%s has settings that this version cannot check: %q", spec.Name, spec.Critical):
	case k.fails("stopped", spec.Phase == appspec.PhaseStopped || spec.Replicas == 0, KindOrder, "%s has stopped %s", by, spec.Name):
	default:
		// Variables can change what a program does, and a rebuild does not see them.
		variables := ""
		if len(spec.Env) > 0 {
			variables = ", with the variables " + strings.Join(slices.Sorted(maps.Keys(spec.Env)), ", ")
		}
		k.Add(KindOrder, OK, "%s orders %s of %s as %s%s", by, phrase.Count(spec.Replicas, "replica"), spec.Pack, spec.Name, strings.ToValidUTF8(variables, "?"))
	}
}

func (k *checker) checkRoots(roots []store.SignedRoot) {
	if len(roots) == 0 {
		k.Add(KindPack, Failed, "it has no root")
		return
	}
	id, pack, base, err := roots[0].Open()
	switch {
	case k.fails("pack's signature", err != nil, KindPack, "%v", err) || err != nil:
		return
	case k.fails("pack", k.Instance != "" && (id.String() != k.Pack || pack == nil), KindPack, "%s is not the pack that the owner orders", id):
		return
	case pack == nil && len(roots) == 1:
		k.Pack, k.Name, k.Author, k.base = id.String(), base.Name, stmt.Key(base.Author), base
		k.Add(KindBase, OK, "%s is %s, signed by %s", id, base.Name, k.Author)
		return
	case pack == nil || len(roots) != 2:
		k.fails("roots", true, KindPack, "it has %d roots, instead of a pack's and its base's", len(roots))
		return
	}
	k.Pack, k.Name, k.Author = id.String(), cmp.Or(k.Name, pack.Name), stmt.Key(pack.Author)
	author := k.Author.String()
	if k.Author == k.Owner {
		author = "the owner"
	}
	k.Add(KindPack, OK, "%s has %s, and is signed by %s", id, phrase.Count(len(pack.Layers), "layer"), author)
	switch id, _, base, err = roots[1].Open(); {
	case k.fails("base's signature", err != nil, KindBase, "%v", err) || err != nil:
	case k.fails("base", id != pack.Base || base == nil, KindBase, "%s is not the pack's base", id):
	default:
		k.base = base
		k.Add(KindBase, OK, "%s is %s, signed by %s", id, base.Name, stmt.Key(base.Author))
	}
}

// checkClaims judges every claim, not only the one that wins its slot: in a partition, both serve.
func (k *checker) checkClaims(spec *appspec.Spec, claims []crdt.Claim) {
	for _, c := range claims {
		switch {
		case !IsRunning(c):
			k.Add(KindClaim, Unchecked, "replica %d: node %s runs nothing; its phase is %.20q", c.Slot, c.Node, c.Phase)
		case k.fails("fake", c.Accel == "fake", KindClaim, "replica %d: node %s only pretends to run it, with the fake VM driver", c.Slot, c.Node):
		case k.fails("claim's pack", c.Pack != spec.Pack, KindClaim, "replica %d: node %s runs another pack, %.80q; a release may be under way or undone",
			c.Slot, c.Node, c.Pack):
		case k.fails("undone", c.Release.Undone != "", KindClaim, "replica %d: node %s has gone back to the settings of the previous release", c.Slot, c.Node):
		default:
			k.Add(KindClaim, OK, "replica %d: node %s says that it runs the pack", c.Slot, c.Node)
			if !slices.Contains(k.Nodes, c.Node) {
				k.Nodes = append(k.Nodes, c.Node)
			}
		}
	}
	k.fails("no claim", len(k.Nodes) == 0 && k.Holds(), KindClaim, "no node says that it runs the pack")
}

// IsRunning reports whether a claim says that a guest runs.
func IsRunning(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimRunning || c.Phase == crdt.ClaimUnhealthy || c.Phase == crdt.ClaimDraining
}
