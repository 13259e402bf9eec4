package appinfo

import (
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// RenamedVariable tells which services of an instance had another name, and where they ran.
const RenamedVariable = "FORM_RENAMED"

// CommandOfVariable returns the command that keeps a mark in a variable, or "" if the variable is the app's. Nodes
// read the marks, so they are not sealed.
func CommandOfVariable(name string) string {
	switch name {
	case ProjectVariable, ServiceVariable, release.KeepDiskVariable, RenamedVariable, names.ServicesVariable:
		return "form up"
	case guestwire.StoppedVariable:
		return "form stop"
	case guestwire.VolumesVariable, guestwire.VolumesCommand, guestwire.VolumesSource:
		return "form restore"
	case guestwire.TaskVariable:
		return "form run"
	}
	return ""
}

// ListPlainVariables returns the sorted names of the app's variables that are not sealed.
func ListPlainVariables(env map[string]string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(env)), func(name string) bool { return CommandOfVariable(name) != "" || variable.IsSealed(env[name]) })
}
