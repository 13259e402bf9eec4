package owndomain

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/protocol/domain"
)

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
