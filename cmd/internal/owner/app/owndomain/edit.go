// Package owndomain works out the domains that an instance has after a ship or a command. It signs nothing.
//
// Guarantees: a rule that a command added ends only by a command. A file removes only its own rules, and
// never takes an address from another instance.
package owndomain

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
)

// Kind is that of the events about domains.
const Kind progress.Kind = "domain"

// Edit changes the domains of an instance. The zero value changes nothing.
type Edit struct {
	// File replaces the rules of the previous file, if HasFile is set.
	File    []domain.Rule
	HasFile bool
	// Rewritten are the IDs of other instances whose files are applied at the same time, as in a compose
	// project. The rules of their previous files are no obstacle.
	Rewritten []string
	// Restore adds those of a backup's rules that are valid, and that no other instance has.
	Restore []domain.Rule
	// Ensure adds rules. One without options leaves an existing rule for its address as it is.
	Ensure []domain.Rule
	Set    []domain.Rule // replace the rules for their addresses
	Remove []string      // addresses
}

// ForRestore returns the edit for an instance that is created from a backup or another instance. Only one with
// the name of its source gets the domains: a copy must not receive the visitors of the original.
func ForRestore(ctx context.Context, domains []string, source, name string) Edit {
	rules := domain.Rules(domains)
	if name != source && len(rules) > 0 {
		progress.Note(ctx, Kind, "%s does not get the domains of %s\nhint: to move one: {form domain add %[1]s %[3]s --move}", name, source, rules[0].Address())
		return Edit{}
	}
	return Edit{Restore: rules}
}

// listOthers returns the owner's other instances, without the rules that they are about to lose or set again.
func (e Edit) listOthers(id string, mine []appspec.Spec) (others []appspec.Spec) {
	for _, s := range mine {
		if slices.Contains(e.Rewritten, s.ID) {
			s.Domains = slices.DeleteFunc(slices.Clone(s.Domains), func(text string) bool { r, _ := domain.Parse(text); return r.FromFile })
		}
		if s.ID != id {
			others = append(others, s)
		}
	}
	return others
}

// Apply returns the new value of spec.Domains. spec has the release that will run, and mine are all instances
// of its owner.
func (e Edit) Apply(ctx context.Context, spec appspec.Spec, mine []appspec.Spec) ([]string, error) {
	for _, address := range e.Remove {
		spec.Domains = reach.ForgetFormerDomain(spec.Domains, address)
	}
	for _, r := range e.Set {
		spec.Domains = reach.ForgetFormerDomain(spec.Domains, r.Address())
	}
	before := domain.Rules(spec.Domains)
	isNew := func(r domain.Rule) bool { return domain.Index(before, r.Address()) < 0 }
	if added, ok := lists.Find(slices.Concat(e.Ensure, e.Set), isNew); ok && spec.Private {
		return nil, usererr.Errorf(api.ExitUsage, "%s cannot lead to %s, which is private", added.Address(), spec.Name).
			Hint("open it first: {form update %s --private=false}", spec.Name)
	}
	spec.Private = false // its other rules take effect once the owner opens it
	d := draft{spec: &spec, others: e.listOthers(spec.ID, mine)}
	for _, r := range before {
		if slices.Contains(e.Remove, r.Address()) {
			continue
		}
		if e.HasFile && r.FromFile && domain.Index(e.File, r.Address()) < 0 {
			progress.Note(ctx, Kind, "%s loses the domain %s, which its file no longer has", spec.Name, r.Address())
			continue
		}
		d.rules = append(d.rules, r)
	}
	for i, r := range slices.Concat(e.File, e.Restore) {
		if other := d.findHolder(r); other != "" {
			progress.Warn(ctx, Kind, "%s does not get the domain %s, because %s has it\nhint: to move it: {form domain add %[1]s %[2]s --move}",
				spec.Name, r.Address(), other)
			continue
		}
		if i < len(e.File) {
			r.FromFile = true
		} else if err := d.checkRule(r); err != nil { // the data matters more
			progress.Warn(ctx, Kind, "%v", err)
			continue
		}
		d.putRule(ctx, r)
	}
	for i, r := range slices.Concat(e.Ensure, e.Set) {
		if other := d.findHolder(r); other != "" {
			return nil, usererr.Errorf(api.ExitFailed, "%s belongs to your instance %s", r.Address(), other).
				Hint("to move it to an existing instance: {form domain add %s %s --move}", spec.Name, r.Address())
		}
		if i >= len(e.Ensure) || r.String() != r.Address() || domain.Index(d.rules, r.Address()) < 0 {
			d.putRule(ctx, r)
		}
	}
	for _, r := range d.rules {
		if err := d.checkRule(r); err != nil && slices.Contains(before, r) && !slices.Contains(e.Set, r) {
			progress.Warn(ctx, Kind, "%v\nhint: to remove the domain: {form domain rm %s}", err, r.Address())
		} else if err != nil {
			return nil, err
		}
	}
	if slices.Equal(d.rules, before) {
		return spec.Domains, nil
	}
	return d.encodeRules()
}

type draft struct {
	spec   *appspec.Spec
	others []appspec.Spec
	rules  []domain.Rule
}

func (d *draft) putRule(ctx context.Context, r domain.Rule) {
	if at := domain.Index(d.rules, r.Address()); at >= 0 {
		if dropped := listDropped(d.rules[at], r); len(dropped) > 0 {
			progress.Note(ctx, Kind, "%s loses these options: %s", r.Address(), strings.Join(dropped, " "))
		}
		d.rules[at] = r
	} else {
		d.rules = append(d.rules, r)
	}
}

// findHolder returns the name of the other instance that has a rule's address, or "".
func (d *draft) findHolder(r domain.Rule) string {
	for _, other := range d.others {
		if domain.Index(domain.Rules(other.Domains), r.Address()) >= 0 && domain.Index(d.rules, r.Address()) < 0 {
			return other.Name
		}
	}
	return ""
}

func (d *draft) checkRule(r domain.Rule) error {
	refuse := func(format string, args ...any) *usererr.Error {
		return usererr.Errorf(api.ExitUsage, "%s cannot lead to %s: %s", r.Address(), d.spec.Name, fmt.Sprintf(format, args...))
	}
	if err := reach.CheckConfidentialDomain(d.spec, r); err != nil {
		if _, hasSite := reach.SitePort(d.spec); !hasSite {
			return refuse("%v", err).Hint("ship it with its web port as a public one, as in --public 80")
		}
		return refuse("%v", err)
	}
	switch {
	case slices.ContainsFunc(strings.Split(r.Host, "."), func(l string) bool { _, isKey := names.ParseLabel(l); return isKey }):
		return refuse("only an ingress gives out names that contain an owner's key")
	case r.Redirect == "" && reach.DomainPort(d.spec, r) == 0:
		return refuse("it exposes no TCP port, or several and no usual one").
			Hint("name the app's port: --port 8080 for {form domain add}, and elsewhere '%s port=8080'", r.Address())
	}
	all := slices.Clone(d.rules)
	for _, other := range d.others {
		theirs := domain.Rules(other.Domains)
		if (other.IsConfidential() || d.spec.IsConfidential()) && slices.ContainsFunc(theirs, func(o domain.Rule) bool { return o.Host == r.Host }) {
			return refuse("%s uses that host too, and a confidential site cannot share its host", other.Name)
		}
		all = append(all, theirs...)
	}
	for next, hops := r.Redirect, 0; next != "" && hops <= len(all); hops++ {
		if !slices.ContainsFunc(all, func(o domain.Rule) bool { return o.Host == next }) {
			next = domain.WildcardOf(next)
		}
		if next == r.Host {
			return refuse("%s redirects back to it", r.Redirect)
		}
		at := domain.Index(all, next+r.Path)
		if at < 0 {
			at = domain.Index(all, next)
		}
		if at < 0 {
			break
		}
		next = all[at].Redirect
	}
	return nil
}

// encodeRules keeps the former domains, and the entries that only a newer version can read.
func (d *draft) encodeRules() (out []string, err error) {
	out = lists.Map(d.rules, domain.Rule.String)
	for _, text := range d.spec.Domains {
		if _, ok := domain.Parse(text); !ok {
			out = append(out, text)
		}
	}
	encoded, err := stmt.Marshal(out)
	if count := len(reach.CurrentDomains(out)); err == nil && (count > domain.MaxRules || len(encoded) > appspec.MaxValue) {
		return nil, usererr.Errorf(api.ExitUsage, "%s would have %d domains in %d bytes; the limits are %d and %d",
			d.spec.Name, count, len(encoded), domain.MaxRules, appspec.MaxValue).
			Hint("see which it has: {form domain ls %s}", d.spec.Name)
	}
	return out, err
}

// KeepOptions returns r with the options of old that a command does not name. isNamed gets the name of an option,
// such as domain.OptionPort. A port and a redirect replace each other.
func KeepOptions(r, old domain.Rule, isNamed func(option string) bool) domain.Rule {
	if !isNamed(domain.OptionPort) && !isNamed(domain.OptionRedirect) {
		r.Port, r.Redirect = old.Port, old.Redirect
	}
	if !isNamed(domain.OptionHSTS) {
		r.HSTS = old.HSTS
	}
	if !isNamed(domain.OptionAllowHTTP) {
		r.AllowHTTP = old.AllowHTTP
	}
	return r
}

// ListOptions returns the options of a rule, in the words of a Formfile.
func ListOptions(r domain.Rule) []string {
	r.FromFile = false
	return strings.Fields(r.String())[1:]
}

// listDropped returns the options of old for which r has no value.
func listDropped(old, r domain.Rule) []string {
	if r.Port != 0 || r.Redirect != "" {
		old.Port, old.Redirect = 0, ""
	}
	return slices.DeleteFunc(ListOptions(old), func(option string) bool { return slices.Contains(ListOptions(r), option) })
}
