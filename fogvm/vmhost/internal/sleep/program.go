package sleep

import (
	"debug/elf"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Program has the address ranges of this process's code and constants. The start of formd's packages touches nearly all
// of them, but a sleeper's processes need few.
type Program [][2]uint64

// FindProgram needs /proc. The result is empty for a program that the loader has moved.
func FindProgram() (p Program, _ error) {
	f, err := elf.Open("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	page := uint64(os.Getpagesize())
	for _, s := range f.Progs {
		start, end := (s.Vaddr+page-1)/page*page, (s.Vaddr+s.Filesz)/page*page
		if f.Type == elf.ET_EXEC && s.Type == elf.PT_LOAD && s.Flags&elf.PF_W == 0 && start < end {
			p = append(p, [2]uint64{start, end})
		}
	}
	return p, f.Close()
}

// Unmap leaves the pages to the kernel's cache, from where they return when they are used. Once no process maps them, as
// after an upgrade of formd, the kernel can free them at no cost.
func (p Program) Unmap() (err error) {
	for _, r := range p {
		if _, _, errno := unix.Syscall(unix.SYS_MADVISE, uintptr(r[0]), uintptr(r[1]-r[0]), unix.MADV_DONTNEED); errno != 0 {
			err = errors.Join(err, os.NewSyscallError("madvise", errno))
		}
	}
	return err
}
