package compose

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"go.yaml.in/yaml/v4"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/domain/typed"
	"github.com/formthefog/formation/store/rootnode"
)

// translateDomains reads x-formation.domain, which is a rule or a list of rules.
func (t *translator) translateDomains(s *Service, value any) {
	list, ok := value.([]any)
	if !ok && value != nil {
		list = []any{value}
	}
	at := s.key(extension, "domain")
	for _, item := range list {
		text, isText := item.(string)
		r, err := typed.ParseRule(text)
		hasIt := func(o *Service) bool { return domain.Index(o.Domains, r.Address()) >= 0 }
		owner := t.findDomainOwner(at, text)
		switch other := slices.IndexFunc(t.out.Services, hasIt); {
		case !isText:
			t.addFinding(Refusal, at, "write each domain as text: %s", typed.Usage)
		case err != nil:
			t.addFinding(Refusal, at, "%v", err)
		case owner != "" && !slices.Contains(t.deployed.Domains, r.Address()):
			t.addFinding(Note, at, "%s belongs to the project %s, which this file names; %s does not take it, and keeps the domains that it has",
				r.Address(), owner, t.project.Name)
		case hasIt(s):
			t.addFinding(Refusal, at, "%s is given twice", r.Address())
		case other >= 0:
			t.addFinding(Refusal, at, "the service %s has %s too; give one of them another name or a path", t.out.Services[other].Name, r.Address())
		case len(s.Domains) == domain.MaxRules:
			t.addFinding(Refusal, at, "use at most %d domains", domain.MaxRules)
			return
		default:
			s.Domains = append(s.Domains, r)
		}
	}
}

// findDomainOwner returns the other project to which a domain belongs, or "". A domain that is written out in a
// file with a name belongs to the project of that name. at is the key that has the rule.
func (t *translator) findDomainOwner(at key, rule string) (owner string) {
	address, _, _ := strings.Cut(rule, " ")
	for _, f := range t.details.ConfigFiles {
		docs := t.sources.parsed[f.Filename]
		found := t.sources.findIn(docs, at, map[*yaml.Node]bool{})
		hasIt := func(n *yaml.Node) bool { return n.Value == address || strings.HasPrefix(n.Value, address+" ") }
		if found.depth < len(at) || !slices.ContainsFunc(listScalars(found.value), hasIt) {
			continue
		}
		owner = findProjectName(docs)
		if owner == "" || owner == t.project.Name {
			return ""
		}
	}
	return owner
}

// findProjectName returns the name that a file gives its project, or "" if it has none or takes it from a variable.
func findProjectName(docs []document) (name string) {
	for _, d := range docs {
		name = cmp.Or(textOf(findPath(d.root, "name")), name)
	}
	if strings.Contains(name, "$") {
		return ""
	}
	return loader.NormalizeProjectName(name)
}

// addDomains leads the domains that name no port to the service's first public TCP port, or else to first.
func (r *Release) addDomains(first rootnode.Port, noFirst error) error {
	at := slices.IndexFunc(r.Run.Expose, func(p rootnode.Port) bool { return p.Public && p.Proto == "tcp" })
	if at >= 0 {
		first = r.Run.Expose[at]
	}
	isShared := r.service.vm != nil
	// A domain that names no port follows the instance's web port, also when a release is undone.
	isWebPort := !isShared && (at >= 0 || len(r.Run.Expose) == 1 && r.Run.Expose[0] == first)
	for _, rule := range r.service.Domains {
		switch {
		case rule.Port != 0 || rule.Redirect != "":
		case first.Proto != "tcp" && errors.Is(noFirst, errOnlyLoopback):
			return fmt.Errorf("the file binds all its ports to a loopback address; to open one for its domain, name it, as in domain: %s port=8080", rule.Address())
		case first.Proto != "tcp":
			return fmt.Errorf("it has no TCP port for its domain; name one, as in domain: %s port=8080", rule.Address())
		case !isWebPort:
			rule.Port = first.Port
		}
		if isShared && rule.Port != 0 && !r.exposesTCP(rule.Port) { // or else another service of the VM could get the port
			r.Run.Expose = append(r.Run.Expose, rootnode.Port{Port: rule.Port, Proto: "tcp"})
		}
		r.Domains = append(r.Domains, rule)
	}
	return nil
}

func (r *Release) exposesTCP(port int) bool {
	return slices.ContainsFunc(r.Run.Expose, func(p rootnode.Port) bool { return p.Port == port && p.Proto == "tcp" })
}

// addMemberDomains gives a member's domains to its VM, where each port leads to one service.
func (r *Release) addMemberDomains(p Part, parts []Part) error {
	for _, rule := range p.Domains {
		isPublic := slices.ContainsFunc(p.Run.Expose, func(o rootnode.Port) bool { return o.Port == rule.Port && o.Proto == "tcp" && o.Public })
		for _, other := range parts {
			if other.service != p.service && other.exposesTCP(rule.Port) && !isPublic {
				return fmt.Errorf("%s and %s share a VM and both use port %d, so %s could lead to either; let one of them listen on another port",
					p.service.Name, other.service.Name, rule.Port, rule.Address())
			}
		}
	}
	r.Domains = append(r.Domains, p.Domains...)
	return nil
}
