package guest

import (
	"fmt"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// awaitMesh delays the program of a project or task until it can reach its peers by name. Many such
// programs exit when their first lookup fails. If the wait fails, the program starts anyway, and
// its log explains why names may not work.
func (a *agent) awaitMesh(cfg guestwire.Config) {
	waiter, ok := a.mesh.(MeshWaiter)
	if !ok || cfg.Mesh == nil || a.isSuccessor || cfg.Project == "" && cfg.Task == nil {
		return
	}
	if err := waiter.Await(a.appCtx); err != nil && a.appCtx.Err() == nil {
		fmt.Fprintf(a.output, "[starting although other instances may be unreachable: %v]\n", err)
	}
}
