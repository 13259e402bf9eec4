package hardware

// cpuid runs the instruction CPUID.
func cpuid(leaf uint32) (eax, ebx uint32)
