// Package freemem returns a guest's free memory to its host.
//
// The kernel's balloon driver reports free blocks of 2 MiB, and QEMU drops them. A program that ends leaves much of
// its memory in smaller pieces, so this package lets the kernel join those. The guest can use all its memory again at
// any time. Its page cache stays, unless the host is short of memory.
//
// The guest then drops that cache itself. An inflated balloon would also evict the code of running programs, and
// the guest would thrash before it got its pages back.
package freemem

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

const (
	interval = 30 * time.Second
	// worthJoining is how many more bytes must be in small pieces than after the last time.
	worthJoining = 8 << 20
	// reportedOrder is the smallest block that the driver reports, as a power of two of pages.
	reportedOrder = 9
)

// Return works until ctx ends, if the VM has a balloon. It leaves the guest's first moments to its app, unless the
// host is short. headroom delivers each guestwire.Control.Headroom.
func Return(ctx context.Context, headroom <-chan int64, loadModule func(name string)) error {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return err
	}
	var limit cacheLimit
	var pieces joiner
	load := sync.OnceFunc(func() { loadModule("virtio_balloon") })
	canReturn := sync.OnceValue(hasBalloon)
	for wait := interval; ; {
		var told *int64
		select {
		case <-ctx.Done():
			return nil
		case bytes := <-headroom:
			told = &bytes
		case <-time.After(wait):
		}
		if !canReturn() {
			return nil
		}
		load()
		use, err := readUse(proc)
		if err != nil {
			return err
		}
		if told != nil {
			limit.set(use, *told)
		}
		if limit.isExceeded(use) {
			err = dropCache(use)
		}
		if err == nil && (told != nil && *told < 0 || time.Since(pieces.at) >= interval) {
			err = pieces.join(proc)
		}
		if err != nil {
			return err
		}
		wait = limit.nextCheck(use)
	}
}

type joiner struct {
	at    time.Time // of the last call
	least int       // bytes in small pieces, since they were last joined
}

func (j *joiner) join(proc procfs.FS) error {
	now, err := readSmallPieces(proc)
	if j.at, j.least = time.Now(), min(j.least, now); err == nil && now >= j.least+worthJoining {
		if err = os.WriteFile("/proc/sys/vm/compact_memory", []byte("1"), 0); err == nil {
			j.least, err = readSmallPieces(proc)
		}
	}
	return err
}

func hasBalloon() bool {
	kinds, _ := filepath.Glob("/sys/bus/virtio/devices/*/device") // the pattern is valid
	return slices.ContainsFunc(kinds, func(path string) bool {
		kind, err := os.ReadFile(path)
		return err == nil && string(kind) == "0x0005\n"
	})
}

// readSmallPieces returns the free memory in blocks that are too small for the driver to report.
func readSmallPieces(proc procfs.FS) (bytes int, err error) {
	zones, err := proc.BuddyInfo()
	for _, zone := range zones {
		for order, blocks := range zone.Sizes[:min(len(zone.Sizes), reportedOrder)] {
			bytes += int(blocks) << order * os.Getpagesize()
		}
	}
	return bytes, err
}
