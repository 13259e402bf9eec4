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
// previous one.

const formerOption = " former="

// parseFormer returns the rule of a former domain's entry, and its two numbers.
func parseFormer(entry string) (r domain.Rule, from, release string, ok bool) {
	text, numbers, ok := strings.Cut(entry, formerOption)
	if ok {
		from, release, _ = strings.Cut(numbers, ".")
		r, ok = domain.Parse(text)
	}
	return r, from, release, ok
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
		r, _, _, ok := parseFormer(entry)
		return ok && r.Address() == address
	})
}

// PreviousDomains returns the Domains that a spec has while its fallback serves: the former ones, and the
// current ones for all other addresses. The caller must not modify them.
func PreviousDomains(spec *appspec.Spec) []string {
	out := CurrentDomains(spec.Domains)
	if len(out) == len(spec.Domains) || !spec.HasFallback() {
		return out
	}
	previous, _ := spec.Previous()
	wantFrom := strconv.FormatUint(spec.Fallback.From, 10)
	wantRelease := []string{strconv.FormatUint(lastingID(previous), 10), strconv.FormatUint(previous.ReleaseID(), 10)}
	var former []string
	for _, entry := range spec.Domains[:min(len(spec.Domains), 2*domain.MaxRules)] {
		if r, from, release, ok := parseFormer(entry); ok && (from == wantFrom || slices.Contains(wantRelease, release)) {
			former = append(former, r.String())
			out = slices.DeleteFunc(out, func(text string) bool { address, _, _ := strings.Cut(text, " "); return address == r.Address() })
		}
	}
	return append(former, out...)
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
	for _, r := range domain.Rules(had) {
		if !slices.Contains(out, r.String()) {
			out = append(out, fmt.Sprintf("%s%s%d.%d", r, formerOption, next.Fallback.From, id))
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
	served := WithServedPorts(s, spec)
	served.Domains = ServedDomains(s, spec)
	if len(served.Domains) > 0 && len(CurrentDomains(spec.Domains)) == 0 && len(IngressPorts(&spec)) == 0 {
		// The previous public ports stay closed, but the former domains need their web port.
		served.Expose = []string{Port{Number: WebPort(&appspec.Spec{Expose: spec.Fallback.Expose}), Proto: "tcp"}.String()}
	}
	return served
}
