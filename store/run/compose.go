package run

import (
	"crypto/sha256"
	"encoding/hex"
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

// MaxServices bounds the compose services that share one VM.
const MaxServices = 14

// Conditions of a Dependency.
const (
	AfterStart      = "started"   // its program runs
	AfterReady      = "ready"     // its check passes
	AfterCompletion = "completed" // it has exited with code 0
)

// Dependency is a service in the same VM that another one waits for.
type Dependency struct {
	Service  string `json:"service" cbor:"service"`
	After    string `json:"after" cbor:"after"`
	Optional bool   `json:"optional,omitempty" cbor:"optional,omitempty"` // a failure of Service ends the wait too
}

// servicePrefix begins the names of the secrets and variables of an instance's further services. The
// service that the instance is named after has plain names, as it has when it runs alone.
const servicePrefix = "formation.service."

// ServiceSecret returns the instance's name for a secret file of a further service.
func ServiceSecret(service, name string) string {
	sum := sha256.Sum256([]byte(service + "/" + name))
	return servicePrefix + hex.EncodeToString(sum[:12])
}

// ServiceVariable returns the name of a further service's variable in the instance's bundle.
func ServiceVariable(service, name string) string { return servicePrefix + service + "/" + name }

// BelongsToFurtherService reports whether ServiceSecret or ServiceVariable has made a name.
func BelongsToFurtherService(name string) bool { return strings.HasPrefix(name, servicePrefix) }

// VariablesOfService picks a further service's variables from the entries ("K=V") of a bundle.
func VariablesOfService(service string, bundle []string) map[string]string {
	own := map[string]string{}
	for _, entry := range bundle {
		if entry, ok := strings.CutPrefix(entry, ServiceVariable(service, "")); ok {
			name, value, _ := strings.Cut(entry, "=")
			own[name] = value
		}
	}
	return own
}
