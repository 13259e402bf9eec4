package kernel

// Deprecated: Use [NamespacedDevice].
type Apart = NamespacedDevice

// Deprecated: Use [OpenNamespaced].
func OpenApart(cfg Config) (*NamespacedDevice, error) { return OpenNamespaced(cfg) }
