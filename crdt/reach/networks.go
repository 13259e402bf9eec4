package reach

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/lists"
)

// Two instances of one owner are peers if they share a network. A network is only a name in their specs.

// DefaultNetwork is that of an instance that names none.
const DefaultNetwork = "default"

// The entries of Spec.Networks, besides plain names.
const (
	// NoNetwork is the only entry of an instance that has no peers but its own replicas.
	NoNetwork = "none"
	// FormerDefault is DefaultNetwork for a service of a project whose stored specs have no ProjectNetwork.
	FormerDefault = "older:default"

	projectPrefix = "project:"
	filePrefix    = "file:"
)

// ProjectNetwork returns the entry that all services of a compose project have.
func ProjectNetwork(project string) string { return projectPrefix + project }

// FileNetwork returns the entry for a network that a compose file names, and so may take away again.
func FileNetwork(name string) string { return filePrefix + name }

// IsFileNetwork reports whether an entry is a result of FileNetwork.
func IsFileNetwork(entry string) bool { return strings.HasPrefix(entry, filePrefix) }

// NetworksOf returns the names of an instance's networks.
func NetworksOf(spec *appspec.Spec) []string {
	if len(spec.Networks) == 0 {
		return []string{DefaultNetwork}
	}
	names := []string{}
	for _, entry := range spec.Networks {
		if entry == FormerDefault {
			entry = DefaultNetwork
		}
		if entry != NoNetwork {
			names = append(names, strings.TrimPrefix(entry, filePrefix))
		}
	}
	return lists.Unique(names)
}

// HasFormerDefault reports whether a compose service is on DefaultNetwork although its owner has not asked for that.
func HasFormerDefault(networks []string) bool {
	return len(networks) == 0 || slices.Contains(networks, FormerDefault)
}

func shareNetwork(a, b []string) bool {
	return slices.ContainsFunc(a, func(name string) bool { return slices.Contains(b, name) })
}
