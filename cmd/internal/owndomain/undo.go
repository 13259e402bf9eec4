package owndomain

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/domain"
)

// ExplainUndo adds to the error of an undone release that its ship has changed the domains, and the commands that
// bring back the earlier ones. before and after are values of Spec.Domains.
func ExplainUndo(e *usererr.Error, name string, before, after []string) *usererr.Error {
	was, is := domain.Rules(before), domain.Rules(after)
	var changes []string
	for _, r := range was {
		switch at := domain.Index(is, r.Address()); {
		case at < 0:
			changes = append(changes, r.Address()+" is removed")
		case !slices.Equal(ListOptions(r), ListOptions(is[at])):
			changes = append(changes, r.Address()+" has other options")
		default:
			continue
		}
		command := slices.Concat([]string{r.Address()}, ListOptions(r))
		e.Hint("to get it back as it was: form domain add %s %s", name, strings.ReplaceAll(strings.Join(command, " --"), "=", " "))
	}
	for _, r := range is {
		if domain.Index(was, r.Address()) < 0 {
			changes = append(changes, r.Address()+" is added")
		}
	}
	if len(changes) > 0 {
		e.Text += "\nits domains were not rolled back: " + strings.Join(changes, ", ")
	}
	return e
}
