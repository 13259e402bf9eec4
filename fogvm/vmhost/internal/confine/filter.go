//go:build amd64 || arm64

package confine

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// rule allows a system call if all its conditions hold. A call may have several rules.
type rule struct {
	call uint32
	when []condition
}

// condition holds if the masked argument equals value. It sees only the lower 32 bits, so it is for
// arguments of which the kernel ignores the others.
type condition struct{ argument, mask, value uint32 }

func equals(argument, value uint32) condition { return condition{argument, ^uint32(0), value} }

// Offsets in the kernel's struct seccomp_data, on a little-endian machine.
const (
	callOffset      = 0
	archOffset      = 4
	argumentsOffset = 16
)

// assemble returns a filter that answers every other call with ENOSYS. Go and the C library then use
// their fallbacks for old kernels, and a call that is missing from the list gives an error where a
// fatal filter would cut a guest's power.
func assemble(rules []rule) []bpf.Instruction {
	refuse := bpf.RetConstant{Val: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)}
	program := []bpf.Instruction{
		bpf.LoadAbsolute{Off: archOffset, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: auditArch, SkipTrue: 1},
		refuse,
	}
	const perCondition = 3
	for _, r := range rules {
		rest := uint8(perCondition*len(r.when) + 1)
		program = append(program, bpf.LoadAbsolute{Off: callOffset, Size: 4}, bpf.JumpIf{Cond: bpf.JumpEqual, Val: r.call, SkipFalse: rest})
		for _, c := range r.when {
			rest -= perCondition
			program = append(program,
				bpf.LoadAbsolute{Off: argumentsOffset + 8*c.argument, Size: 4},
				bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: c.mask},
				bpf.JumpIf{Cond: bpf.JumpEqual, Val: c.value, SkipFalse: rest})
		}
		program = append(program, bpf.RetConstant{Val: unix.SECCOMP_RET_ALLOW})
	}
	return append(program, refuse)
}

// filterSystemCalls needs no_new_privs on the calling thread. The kernel copies that to the others.
func filterSystemCalls() error {
	raw, err := bpf.Assemble(assemble(allowedCalls(uint32(os.Getpid()))))
	if err != nil {
		return fmt.Errorf("seccomp filter: %w", err)
	}
	filter := make([]unix.SockFilter, len(raw))
	for i, r := range raw {
		filter[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("this kernel refuses a seccomp filter: %w", errno)
	}
	if thread != 0 {
		return fmt.Errorf("thread %d refuses the seccomp filter", thread)
	}
	return nil
}
