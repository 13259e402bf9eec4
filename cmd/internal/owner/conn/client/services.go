package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Compose services that share a VM are one instance, which is named after one of them. Find returns
// that instance under the name that was asked for, with api.Instance.Service set. Its ID means the
// whole VM.

// KindSharedVM marks the remarks that a command affects other services too.
const KindSharedVM progress.Kind = "shared-vm"

// matchServices returns the services of this instance name.
func matchServices(all []api.Instance, name string) (found []api.Instance) {
	for _, i := range all {
		for _, s := range appinfo.ServicesOf(i) {
			if s.Instance == name && (i.Name == name || !slices.ContainsFunc(all, func(o api.Instance) bool { return o.Name == name })) {
				found = append(found, appinfo.AsService(i, s.Name))
			}
		}
	}
	return found
}

// RefuseFurtherService fails for a service that runs in the instance of another one. what names a
// change that only the compose file can make for it.
func RefuseFurtherService(i api.Instance, what string) error {
	if i.Service == "" || i.Name == i.RunsIn {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s runs in the VM of %s; nothing was changed", i.Name, i.RunsIn).
		Hint("change %s in the compose file, and run {form up}", what)
}

// RequireWholeSite fails for a further service of a VM, because the services share the site's password and log.
func RequireWholeSite(i api.Instance, what string, command ...string) error {
	if i.Service == "" || i.Name == i.RunsIn {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s runs in the VM of %s, whose services have one %s", i.Name, i.RunsIn, what).
		Hint("name that instance, as in: {form %s %s}", command, i.RunsIn)
}

// RequireWholeVMs fails if a list from Find has some of the services of a VM, but not all.
func RequireWholeVMs(list []api.Instance) error {
	for _, i := range list {
		all := appinfo.ListServiceInstances(i)
		for _, name := range all {
			if !slices.ContainsFunc(list, func(o api.Instance) bool { return o.ID == i.ID && (o.Service == "" || o.Name == name) }) {
				return usererr.Errorf(api.ExitUsage, "%s shares its VM and its data with %s; nothing was deleted", i.Name, name).
					Hint("to delete them together: {form rm %s}", all).
					Hint("or remove the service from the compose file, and run {form up}")
			}
		}
	}
	return nil
}

// NoteWholeVM tells that a command which names one service acts on all of its VM.
func NoteWholeVM(ctx context.Context, i api.Instance) {
	if all := appinfo.ListServiceInstances(i); i.Service != "" && len(all) > 1 {
		progress.Note(ctx, KindSharedVM, "this applies to %s, which share a VM", strings.Join(all, ", "))
	}
}
