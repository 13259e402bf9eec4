package run

import (
	"fmt"
	"regexp"
	"strings"
)

// MaxAliases bounds Settings.Aliases.
const MaxAliases = 128

// Alias is a host name that resolves to an instance of the same owner.
type Alias struct {
	Name     string `json:"name" cbor:"name"`         // lower case; may have dots and underscores
	Instance string `json:"instance" cbor:"instance"` // the instance's name
}

func (a Alias) String() string { return a.Name + "=" + a.Instance }

var (
	dnsLabel  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	aliasName = regexp.MustCompile(`^[a-z0-9_][a-z0-9_.-]*$`)
	hyphens   = strings.NewReplacer("_", "-", ".", "-")
)

// ServiceInstance is the name of the instance that runs a service of a compose project.
func ServiceInstance(project, service string) string {
	return project + "-" + hyphens.Replace(strings.ToLower(service))
}

func checkProject(project string, aliases []Alias) error {
	if project != "" && !dnsLabel.MatchString(project) {
		return fmt.Errorf("project name %.80q is not a DNS label", project)
	}
	if len(aliases) > MaxAliases {
		return fmt.Errorf("%d aliases: at most %d are allowed", len(aliases), MaxAliases)
	}
	for _, a := range aliases {
		if len(a.Name) > 200 || !aliasName.MatchString(a.Name) || !dnsLabel.MatchString(a.Instance) {
			return fmt.Errorf("%.80q cannot be an alias of %.80q", a.Name, a.Instance)
		}
	}
	return nil
}
