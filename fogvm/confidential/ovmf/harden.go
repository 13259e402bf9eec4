// Package ovmf hardens OVMF's build for AMD SEV. That firmware checks the kernel, the initramfs and the command
// line against the measured hashes, but also starts other programs that a host offers. Harden takes those ways
// out without compiling anything: it removes drivers, and changes constants.
package ovmf

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// Recipe changes whenever Harden gives other bytes for the same image.
const Recipe = "hardened 1"

// Harden returns an image of the same size that boots only the measured kernel. The same image gives the same bytes.
func Harden(image []byte) ([]byte, error) {
	f, err := unpack(image)
	if err != nil {
		return nil, err
	}
	f.drivers = slices.DeleteFunc(f.drivers, func(d file) bool { return keptFiles[d.guid()] == "" })
	for _, d := range doors {
		code := f.driver(d.file)
		copy(code, bytes.ReplaceAll(code, []byte(d.constant), []byte(d.closed())))
	}
	if err := f.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", errLayout, err)
	}
	return f.pack()
}

// Check fails unless an image has the changes of Harden. It cannot tell who compiled the drivers.
func Check(image []byte) error {
	f, err := unpack(image)
	if err != nil {
		return err
	}
	return f.check()
}

func (f *firmware) check() error {
	for _, d := range f.drivers {
		if keptFiles[d.guid()] == "" {
			return fmt.Errorf("the firmware contains the program %s, which no measured boot needs", d.guid())
		}
	}
	if f.driver(kernelLoader) == nil {
		return errors.New("the firmware has no loader for a kernel")
	}
	for _, d := range doors {
		switch code := f.driver(d.file); {
		case bytes.Contains(code, []byte(d.constant)):
			return fmt.Errorf("the firmware starts %s without a check", d.name)
		case !bytes.Contains(code, []byte(d.closed())):
			return fmt.Errorf("the firmware's %s lacks the constant for %s", keptFiles[d.file], d.name)
		}
	}
	return nil
}

// driver returns the content of a file, or nil.
func (f *firmware) driver(guid string) []byte {
	for _, d := range f.drivers {
		if d.guid() == guid {
			return d[fileHeader:]
		}
	}
	return nil
}
