package edit

import (
	"cmp"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/fence"
	storerun "github.com/formthefog/formation/store/run"
)

// Some labels, variables and secrets record facts about an instance, such as that it has volumes. Only the verb
// that changes a fact may change its record.

// RefuseReservedLabels fails if a label to remove is reserved. ship.checkLabel refuses to set one.
func RefuseReservedLabels(dropped []string, instance string) error {
	instance = cmp.Or(instance, "INSTANCE")
	for _, label := range dropped {
		if !strings.HasPrefix(label, nodelabel.Reserved) {
			continue
		}
		refuse := func(owner string) *usererr.Error {
			return usererr.Errorf(api.ExitUsage, "--label: %.80s belongs to %s; nothing was changed", label, owner)
		}
		switch label {
		case nodelabel.Hosts:
			return refuse("the instance's hosts").Hint("to let any node run it: --on any")
		case sitepass.Label:
			return refuse("the password of the site").Hint("to open the site: {form site password rm %s}", instance)
		case nodelabel.Copies:
			return refuse("the instance's copies").Hint("to end them: --replicate off")
		case fence.Label:
			return refuse("the instance's fence").Hint("to end it: --egress any --isolated=false --lifetime off")
		case nodelabel.Backups:
			return refuse("the schedule of backups").Hint("to end it: {form backups off %s}", instance)
		}
		return refuse("form, which derives it from the instance's pack and settings").Hint("to see why a node does not run the instance: {form explain %s}", instance)
	}
	return nil
}

// IsReservedVariable reports whether only form's own verbs set a variable.
func IsReservedVariable(name string) bool { return RefuseReservedVariable("", name) != nil }

// RefuseReservedVariable fails for a variable that users may neither set nor remove.
func RefuseReservedVariable(flag, name string) error {
	command := appinfo.CommandOfVariable(name)
	if command == "" {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s: %s is reserved for %s; nothing was changed", flag, name, command).
		Hint("leave it out, or give your variable another name")
}

// refuseReservedSecret fails for a part of a larger value, which another value would destroy.
func refuseReservedSecret(name string) error {
	switch {
	case storerun.IsVariablesSecret(name):
		return usererr.Errorf(api.ExitUsage, "the secret %s is reserved for the variables of a compose file or --env-file", name).Hint("choose another name")
	case storerun.PrivateArchiveOf(name) != "":
		return usererr.Errorf(api.ExitUsage, "the secret %s is reserved for the private files of a commit", name).Hint("choose another name")
	}
	return nil
}
