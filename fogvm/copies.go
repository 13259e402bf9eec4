package fogvm

import (
	"context"

	"github.com/formthefog/formation/internal/copyrules"
)

// Copies is the node's service that keeps copies of disks on other nodes. The disks of such a VM
// belong to the service, except between Borrow and Return.
type Copies interface {
	// Borrow hands a VM's disks to the Manager, with the rule that the VM's writes must obey. No rule
	// and no error means that the disks are not copied. An error with the code codes.AwaitsCopy means
	// that this node may not use them yet; the service calls Manager.WakeVM when that changes.
	// Borrow is idempotent.
	Borrow(ctx context.Context, id string) (*copyrules.Rule, error)
	// Return says that no VM runs on the disks, and that the Manager leaves them alone. It is idempotent.
	Return(id string)
	// Has reports whether this node keeps a copy of the disks, or votes on them.
	Has(id string) bool
}

// SetCopies sets Config.Copies, for a service that needs the Manager first. Call it before Run.
func (m *Manager) SetCopies(c Copies) { m.cfg.Copies = c }
