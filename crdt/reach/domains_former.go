package reach

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/domain"
)

// A former domain is a rule that the latest release has removed or changed. It serves with the fallback. A
// delegate can write a fallback, so the rule stays in Spec.Domains instead, as "RULE former=FROM.RELEASE".
// Either number ties it to the fallback: Fallback.From, or after a further release an ID of the
// previous one. A rule that the release's file has added must not lead to the fallback, which may be private. Its
// address has an entry of the same kind: "ADDRESS absent former=FROM.RELEASE".

const formerOption, absentOption = " former=", " absent"

// formerEntry tells which rule the fallback has for an address.
type formerEntry struct {
	rule          domain.Rule
	isAbsent      bool // it has none
	from, release string
}

func parseFormer(entry string) (e formerEntry, ok bool) {
	text, numbers, ok := strings.Cut(entry, formerOption)
	if ok {
		e.from, e.release, _ = strings.Cut(numbers, ".")
		text, e.isAbsent = strings.CutSuffix(text, absentOption)
		e.rule, ok = domain.Parse(text)
	}
	return e, ok
}

// lastingID is the ReleaseID without the orders and the policy, which a delegate can change while the release serves.
func lastingID(s appspec.Spec) uint64 {
	return (&appspec.Spec{Pack: s.Pack, Disk: s.Disk, Env: s.Env}).ReleaseID()
}

func isFormer(entry string) bool { return strings.Contains(entry, formerOption) }

// CurrentDomains returns the entries of Spec.Domains without the former ones.
func CurrentDomains(entries []string) []string {
	if !slices.ContainsFunc(entries, isFormer) {
		return entries
	}
	return slices.DeleteFunc(slices.Clone(entries), isFormer)
}

// ForgetFormerDomain returns the entries of Spec.Domains without the former one for an address.
func ForgetFormerDomain(entries []string, address string) []string {
	return slices.DeleteFunc(slices.Clone(entries), func(entry string) bool {
		e, ok := parseFormer(entry)
		return ok && e.rule.Address() == address
	})
}

// PreviousDomains returns the Domains that a spec has while its fallback serves: the former ones, and the current
// ones for all other addresses, except those that the release has added. The caller must not modify them.
func PreviousDomains(spec *appspec.Spec) []string {
	out := CurrentDomains(spec.Domains)
	if len(out) == len(spec.Domains) || !spec.HasFallback() {
		return out
	}
	previous, _ := spec.Previous()
	wantFrom := strconv.FormatUint(spec.Fallback.From, 10)
	wantRelease := []string{strconv.FormatUint(lastingID(previous), 10), strconv.FormatUint(previous.ReleaseID(), 10)}
	var former []string
	for _, entry := range spec.Domains[:min(len(spec.Domains), 3*domain.MaxRules)] {
		e, ok := parseFormer(entry)
		if !ok || e.from != wantFrom && !slices.Contains(wantRelease, e.release) {
			continue
		}
		if !e.isAbsent {
			former = append(former, e.rule.String())
		}
		out = slices.DeleteFunc(out, func(text string) bool { address, _, _ := strings.Cut(text, " "); return address == e.rule.Address() })
	}
	return append(former, out...)
}

// HasDomain reports whether the latest release of a spec or its fallback has a rule for an address.
func HasDomain(spec *appspec.Spec, address string) bool {
	return domain.Index(domain.Rules(spec.Domains), address) >= 0 || domain.Index(domain.Rules(PreviousDomains(spec)), address) >= 0
}

// Previous is Spec.Previous with the PreviousDomains.
func Previous(spec *appspec.Spec) (previous appspec.Spec, ok bool) {
	if previous, ok = spec.Previous(); ok {
		previous.Domains = PreviousDomains(spec)
	}
	return previous, ok
}

// KeepFormerDomains returns the Domains for next, a change of before that has its new rules and its fallback.
func KeepFormerDomains(before, next *appspec.Spec) []string {
	if next.Fallback.From == before.Fallback.From {
		return next.Domains
	}
	out, had := slices.Clone(CurrentDomains(next.Domains)), before.Domains
	previous, ok := next.Previous()
	if !ok {
		return out
	}
	if previous.ReleaseID() != before.ReleaseID() {
		had = PreviousDomains(before)
	}
	id := lastingID(previous)
	if id == lastingID(*next) { // the rules must not return when next is the fallback
		id = previous.ReleaseID()
	}
	tie, former, current := fmt.Sprintf("%s%d.%d", formerOption, next.Fallback.From, id), domain.Rules(had), domain.Rules(out)
	for _, r := range former {
		if !slices.Contains(out, r.String()) {
			out = append(out, r.String()+tie)
		}
	}
	for _, r := range current {
		if r.FromFile && domain.Index(former, r.Address()) < 0 {
			out = append(out, r.Address()+absentOption+tie)
		}
	}
	return out
}

// ServedDomains returns the PreviousDomains until a replica is ready with the spec's release, and then the
// current ones.
func ServedDomains(s Claims, spec appspec.Spec) []string {
	current := CurrentDomains(spec.Domains)
	if len(current) == len(spec.Domains) || !findServing(s, &spec).IsOnlyFallback() {
		return current
	}
	return PreviousDomains(&spec)
}

// AsServed returns spec with the ports and domains that ingress nodes serve now.
func AsServed(s Claims, spec appspec.Spec) appspec.Spec {
	served := withServedPorts(s, spec)
	served.Domains = ServedDomains(s, spec)
	if len(served.Domains) > 0 && len(CurrentDomains(spec.Domains)) == 0 && len(IngressPorts(&spec)) == 0 {
		// The previous public ports stay closed, but the former domains need their web port.
		served.Expose = []string{Port{Number: WebPort(&appspec.Spec{Expose: spec.Fallback.Expose}), Proto: "tcp"}.String()}
	}
	return served
}
