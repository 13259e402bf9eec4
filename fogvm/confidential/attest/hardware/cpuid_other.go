//go:build !amd64

package hardware

func cpuid(uint32) (eax, ebx uint32) { return 0, 0 }
