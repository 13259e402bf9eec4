package reconcile

// Deprecated: Use [SecretStore].
type Vault = SecretStore

// Deprecated: Use [NewSecretStore].
func NewVault(cfg SecretStoreConfig) *SecretStore { return NewSecretStore(cfg) }

// Deprecated: Use [SecretStoreConfig].
type VaultConfig = SecretStoreConfig

// Deprecated: Use [PackRetention].
const Lease = PackRetention
