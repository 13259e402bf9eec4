package state

const (
	keySleep  = "sleep"
	keyPaused = "paused"
)

// CanSleep reports whether a host may save the guest's memory. It cannot read that of a confidential guest, and a
// guest with a lease must not resume without one.
func (s *Spec) CanSleep() bool { return !s.IsConfidential() && s.Partition != PartitionFence }

// Sleeps reports whether Sleep or Paused takes effect.
func (s *Spec) Sleeps() bool { return (s.Sleep != 0 || s.Paused) && s.CanSleep() }
