package receipt

import "math"

// Amounts are quantities that add up over time. A size is multiplied by the time for which it was used.
type Amounts struct {
	RunningMillis uint64 `cbor:"run,omitempty"`
	ReadyMillis   uint64 `cbor:"ready,omitempty"`
	CPUMillis     uint64 `cbor:"cpu,omitempty"`
	VCPUMillis    uint64 `cbor:"vcpu,omitempty"` // reserved vCPUs × running time

	MemoryKiBSeconds         uint64 `cbor:"mem,omitempty"`
	ReservedMemoryKiBSeconds uint64 `cbor:"memres,omitempty"`

	// The host's disk space: for a replica's disk and volumes, the full size of those, for a standby's
	// copy, and for checkpoints and the disks that no replica uses.
	DiskKiBSeconds         uint64 `cbor:"disk,omitempty"`
	ReservedDiskKiBSeconds uint64 `cbor:"diskres,omitempty"`
	StandbyKiBSeconds      uint64 `cbor:"standby,omitempty"`
	RetainedKiBSeconds     uint64 `cbor:"retained,omitempty"`

	ReadBytes     uint64 `cbor:"read,omitempty"`
	WrittenBytes  uint64 `cbor:"written,omitempty"`
	ReceivedBytes uint64 `cbor:"rx,omitempty"`
	SentBytes     uint64 `cbor:"tx,omitempty"`
}

func (a *Amounts) fields() [14]*uint64 {
	return [...]*uint64{
		&a.RunningMillis, &a.ReadyMillis, &a.CPUMillis, &a.VCPUMillis, &a.MemoryKiBSeconds, &a.ReservedMemoryKiBSeconds,
		&a.DiskKiBSeconds, &a.ReservedDiskKiBSeconds, &a.StandbyKiBSeconds, &a.RetainedKiBSeconds,
		&a.ReadBytes, &a.WrittenBytes, &a.ReceivedBytes, &a.SentBytes,
	}
}

func (a Amounts) combine(b Amounts, f func(x, y uint64) uint64) Amounts {
	others := b.fields()
	for i, field := range a.fields() {
		*field = f(*field, *others[i])
	}
	return a
}

// Plus returns the sums. A sum stops at the largest number, so a false claim cannot make it small.
func (a Amounts) Plus(b Amounts) Amounts {
	return a.combine(b, func(x, y uint64) uint64 { return x + min(y, math.MaxUint64-x) })
}

// Minus returns the differences, or 0 where b is larger.
func (a Amounts) Minus(b Amounts) Amounts {
	return a.combine(b, func(x, y uint64) uint64 { return x - min(x, y) })
}

// Source tells how far amounts were measured.
type Source string

// The sources, from best to worst.
const (
	Measured Source = "measured"
	// Partial is in stored receipts, for a VM whose shim had no meter. Its disk and network traffic are missing, and so is
	// the time in which formd did not run.
	Partial Source = "partial"
	// Fake is a VM of the fake driver. It has only times and reserved sizes.
	Fake Source = "fake"
)

// IsKnown reports whether s is one of the constants.
func (s Source) IsKnown() bool { return s == Measured || s == Partial || s == Fake }

// Worse returns the source of a sum of amounts from s and other. The empty source is the best.
func (s Source) Worse(other Source) Source {
	if s == "" || s == Measured && other != "" || other == Fake {
		return other
	}
	return s
}
