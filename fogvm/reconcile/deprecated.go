package reconcile

import (
	"context"

	"github.com/formthefog/formation/fogvm"
)

// Deprecated: Use [SecretStore].
type Vault = SecretStore

// Deprecated: Use [NewSecretStore].
func NewVault(cfg SecretStoreConfig) *SecretStore { return NewSecretStore(cfg) }

// Deprecated: Use [SecretStoreConfig].
type VaultConfig = SecretStoreConfig

// Deprecated: Use [PackRetention].
const Lease = PackRetention

// Programs written for released versions pass these methods as part of VMs, instead of in fields.
type (
	diskDiscarder interface {
		SetDeletedFunc(func(id, owner string) bool)
	}
	asideLister interface{ AsideDisks() []fogvm.AsideDisk }
	vmPreparer  interface{ SetStandbyVMs([]fogvm.VM) }
	pauser      interface {
		Pause(context.Context, string) error
	}
)

var _ interface {
	diskDiscarder
	asideLister
	vmPreparer
	pauser
} = (*fogvm.Manager)(nil)

func (c *Config) takeMethodsOfVMs() {
	if vms, ok := c.VMs.(diskDiscarder); ok && c.SetDeletedFunc == nil {
		c.SetDeletedFunc = vms.SetDeletedFunc
	}
	if vms, ok := c.VMs.(asideLister); ok && c.AsideDisks == nil {
		c.AsideDisks = vms.AsideDisks
	}
	if vms, ok := c.VMs.(vmPreparer); ok && c.SetStandbyVMs == nil {
		c.SetStandbyVMs = vms.SetStandbyVMs
	}
}

func (c *LeasesConfig) takeMethodsOfVMs() {
	if vms, ok := c.VMs.(pauser); ok && c.Pause == nil {
		c.Pause = vms.Pause
	}
}
