package edit

import (
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/appspec"
)

// KeepServiceName gives an earlier release the present name of its compose service. An instance keeps its name in a
// rollback, and belongs to its project only while both names agree.
func KeepServiceName(earlier *appspec.Spec, present appspec.Spec) {
	name := present.Env[appinfo.ServiceVariable]
	if name != "" && earlier.Env[appinfo.ServiceVariable] != "" {
		earlier.Env = client.Edits{Set: map[string]string{appinfo.ServiceVariable: name}}.ApplyTo(earlier.Env)
	}
}
