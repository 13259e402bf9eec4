package guest

import (
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// waitInTemplate signals that the VM can be saved, and returns in each VM that resumes from it. The
// clock and random seed are new then. lowers are the layers mounted by a pack's template.
func waitInTemplate() (w guestwire.Wake, lowers layerMounts, err error) {
	port, err := openPort(time.Minute)
	if err != nil {
		return w, lowers, err
	}
	defer func() { err = errors.Join(err, port.Close()) }() // the handshake opens it again
	if err := warmAgent(); err != nil {
		return w, lowers, err
	}
	req, err := guestwire.AwaitTemplateRequest(port)
	for begin := time.Now(); err == nil && (req.Clock || req.Preload != nil); {
		if req.Clock {
			err = binary.Write(port, binary.BigEndian, int64(time.Since(begin)))
		} else {
			lowers, err = runPreload(*req.Preload)
		}
		if err == nil {
			req, err = guestwire.AwaitTemplateRequest(port)
		}
	}
	if err != nil {
		return w, lowers, fmt.Errorf("wait in a template: %w", err)
	}
	if w = req.Wake; len(w.Seed) < guestwire.SeedSize {
		return w, lowers, fmt.Errorf("wait in a template: a seed of %d bytes", len(w.Seed))
	}
	now := syscall.NsecToTimeval(w.Time)
	return w, lowers, errors.Join(syscall.Settimeofday(&now), reseedKernel(w.Seed), os.Setenv(guestwire.InitVariable, w.Init),
		os.WriteFile("/sys/bus/pci/rescan", []byte("1"), 0o200))
}

// warmAgent makes libraries build their lazily built tables. It must not draw random numbers.
func warmAgent() error {
	ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	return guestwire.WarmEncoding()
}

// reseedKernel mixes seed into the kernel's random number generator, with immediate effect.
func reseedKernel(seed []byte) error {
	random, err := os.OpenFile("/dev/urandom", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer random.Close()
	pool := struct { // struct rand_pool_info
		bits, size int32
		buf        [guestwire.SeedSize]byte
	}{bits: guestwire.SeedSize * 8, size: guestwire.SeedSize}
	copy(pool.buf[:], seed)
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, random.Fd(), unix.RNDADDENTROPY, uintptr(unsafe.Pointer(&pool))); no != 0 {
		return fmt.Errorf("add a seed: %w", no)
	}
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, random.Fd(), unix.RNDRESEEDCRNG, 0); no != 0 {
		return fmt.Errorf("use the seed: %w", no)
	}
	return nil
}
