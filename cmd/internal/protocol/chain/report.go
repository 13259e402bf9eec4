package chain

import (
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/rootnode"
)

// Verdict is the result for one link.
type Verdict string

// Verdicts. Only Failed fails a report.
const (
	OK        Verdict = "ok"
	Unchecked Verdict = "unchecked"
	Failed    Verdict = "failed"
	// Weak is valid evidence, or a grant, for hardware that the reader's defaults refuse.
	Weak Verdict = "weak"
	// Unprotected is valid evidence, or a grant, for a guest that its host can read.
	Unprotected Verdict = "UNPROTECTED"
)

// Kind names a link.
type Kind string

// Kinds of links.
const (
	KindSite     Kind = "site"
	KindNetwork  Kind = "network"
	KindOwner    Kind = "owner"
	KindOrder    Kind = "order"
	KindPack     Kind = "pack"
	KindBase     Kind = "base"
	KindFiles    Kind = "files"
	KindSource   Kind = "source"
	KindInputs   Kind = "inputs" // what a rebuild takes as it is
	KindClaim    Kind = "claim"
	KindEvidence Kind = "evidence"
	KindRuntime  Kind = "runtime"
	KindGrant    Kind = "grant"
	KindField    Kind = "field" // of recorded evidence
	KindRequired Kind = "required"
)

var kindOrder = []Kind{
	KindSite, KindNetwork, KindOwner, KindOrder, KindGrant, KindPack, KindBase, KindFiles, KindRuntime, KindSource, KindInputs, KindClaim, KindEvidence,
	KindField, KindRequired,
}

// Link is one step from an owner to a running replica.
type Link struct {
	Kind    Kind    `json:"link"`
	Verdict Verdict `json:"verdict"`
	Text    string  `json:"text"`
}

// Report is the result of a check. The fields before Links are zero if no valid statement or root
// has them.
type Report struct {
	Network  string   `json:"network,omitempty"`
	Owner    stmt.Key `json:"owner,omitzero"`
	Instance string   `json:"instance,omitempty"`
	Name     string   `json:"name,omitempty"`
	Pack     string   `json:"pack,omitempty"`
	Author   stmt.Key `json:"author,omitzero"`
	// Nodes say that they run the pack.
	Nodes []stmt.Key `json:"nodes,omitempty"`
	// AsOf is the time that the newest statement gives for itself.
	AsOf  time.Time `json:"as_of,omitzero"`
	Links []Link    `json:"links"`
	// Flags are those with which the pack departs from its source, as a rebuild has found.
	Flags string `json:"flags,omitempty"`

	// These are only about confidential instances.
	Replicas []Attested `json:"replicas,omitempty"`
	Granted  time.Time  `json:"granted,omitzero"`
	Runtime  *Runtime   `json:"runtime,omitempty"`
	SiteKey  string     `json:"site_key,omitempty"` // of the connection, if a guest has signed it
	// Fields are those of recorded evidence, in hexadecimal. They are nil for anything else.
	Fields map[string]string `json:"fields,omitempty"`

	isLocked, isLive bool
	base             *rootnode.Base
	failedCheck      string // the last one
}

// Runtime has the SHA-256 of each file that a confidential guest boots, as its base declares them.
type Runtime struct {
	Firmware  rootnode.Digest `json:"firmware"`
	Kernel    rootnode.Digest `json:"kernel"`
	Initramfs rootnode.Digest `json:"initramfs"`
	Agent     rootnode.Digest `json:"agent"`
	Packages  []string        `json:"packages"`
}

// Base returns the pack's base, or nil if no valid root or evidence has it.
func (r *Report) Base() *rootnode.Base { return r.base }

// Add inserts a link in its place.
func (r *Report) Add(kind Kind, verdict Verdict, format string, args ...any) {
	r.Links = append(r.Links, Link{kind, verdict, fmt.Sprintf(format, args...)})
	slices.SortStableFunc(r.Links, func(a, b Link) int { return slices.Index(kindOrder, a.Kind) - slices.Index(kindOrder, b.Kind) })
}

func (r *Report) firstFailure() int {
	return slices.IndexFunc(r.Links, func(l Link) bool { return l.Verdict == Failed })
}

// Holds reports whether no link has failed.
func (r *Report) Holds() bool { return r.firstFailure() < 0 }

func (r *Report) isOK(kind Kind) bool {
	return slices.ContainsFunc(r.Links, func(l Link) bool { return l.Kind == kind && l.Verdict == OK })
}

// Conclusion says in one sentence what the reader may conclude, and what not.
func (r *Report) Conclusion() string {
	if at := r.firstFailure(); at >= 0 {
		return fmt.Sprintf("Conclude nothing: the link %q has failed.", r.Links[at].Kind)
	}
	isRebuilt, source := r.isOK(KindSource), "this source"
	if r.Flags != "" {
		source = fmt.Sprintf("this source, changed by the flags %.200q,", r.Flags)
	}
	switch {
	case r.Fields != nil && r.has(Unprotected):
		return "UNPROTECTED: the host of the guest behind this evidence could read and change it."
	case r.Fields != nil && r.has(Weak):
		return "A processor that may be broken has signed these fields; that shows neither what they stand for nor that the guest still runs."
	case r.Fields != nil:
		return "A real processor has signed these fields; that shows neither what they stand for nor that the guest still runs."
	case r.Instance == "" && isRebuilt:
		return fmt.Sprintf("The key %s signed exactly these files, and %s gives them from its unchecked inputs; that does not show that any node runs them.",
			r.Author, source)
	case r.Instance == "":
		return fmt.Sprintf("The key %s signed exactly these files; that shows neither their source nor that any node runs them.", r.Author)
	}
	what, says := "this pack", "says that it runs"
	if isRebuilt {
		what = "a pack that " + source + " gives from its unchecked inputs"
	}
	if len(r.Replicas) > 0 {
		return r.concludeConfidential(what)
	}
	if len(r.Nodes) > 1 {
		says = "say that they run"
	}
	return fmt.Sprintf("As of %s, the key %s had ordered %s, and %s %s it; nothing proves that, and the hosts and the owner can read and change a running replica.",
		r.AsOf.Format(time.RFC3339), r.Owner, what, phrase.Count(len(r.Nodes), "node"), says)
}
