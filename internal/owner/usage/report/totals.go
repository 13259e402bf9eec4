package report

import "github.com/formthefog/formation/internal/protocol/receipt"

// Totals are receipt.Amounts in seconds, bytes, and bytes times seconds.
type Totals struct {
	RunningSeconds            float64 `json:"running_seconds"`
	ReadySeconds              float64 `json:"ready_seconds"`
	CPUSeconds                float64 `json:"cpu_seconds"`
	ReservedCPUSeconds        float64 `json:"reserved_cpu_seconds"`
	MemoryByteSeconds         float64 `json:"memory_byte_seconds"`
	ReservedMemoryByteSeconds float64 `json:"reserved_memory_byte_seconds"`
	DiskByteSeconds           float64 `json:"disk_byte_seconds"`
	ReservedDiskByteSeconds   float64 `json:"reserved_disk_byte_seconds"`
	StandbyByteSeconds        float64 `json:"standby_byte_seconds"`
	RetainedByteSeconds       float64 `json:"retained_byte_seconds"`
	ReadBytes                 uint64  `json:"read_bytes"`
	WrittenBytes              uint64  `json:"written_bytes"`
	ReceivedBytes             uint64  `json:"received_bytes"`
	SentBytes                 uint64  `json:"sent_bytes"`
}

func totalsOf(a receipt.Amounts) Totals {
	seconds := func(millis uint64) float64 { return float64(millis) / 1000 }
	bytes := func(kib uint64) float64 { return float64(kib) * 1024 }
	return Totals{
		seconds(a.RunningMillis), seconds(a.ReadyMillis), seconds(a.CPUMillis), seconds(a.VCPUMillis),
		bytes(a.MemoryKiBSeconds), bytes(a.ReservedMemoryKiBSeconds),
		bytes(a.DiskKiBSeconds), bytes(a.ReservedDiskKiBSeconds), bytes(a.StandbyKiBSeconds), bytes(a.RetainedKiBSeconds),
		a.ReadBytes, a.WrittenBytes, a.ReceivedBytes, a.SentBytes,
	}
}
