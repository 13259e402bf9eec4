// Package freemem returns a guest's free memory to its host.
//
// The kernel's balloon driver reports free blocks of 2 MiB, and QEMU drops them. A program that ends leaves much of
// its memory in smaller pieces, so this package lets the kernel join those. The guest can use all its memory again at
// any time. Its page cache stays.
package freemem

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	interval = 30 * time.Second
	// worthJoining is how many more bytes must be in small pieces than after the last time.
	worthJoining = 8 << 20
	// reportedOrder is the smallest block that the driver reports, as a power of two of pages.
	reportedOrder = 9
)

// Return works until ctx ends, if the VM has a balloon. It leaves the guest's first moments to its app.
func Return(ctx context.Context, loadModule func(name string)) error {
	if !wakeup.Sleep(ctx, interval) || !hasBalloon() {
		return nil
	}
	loadModule("virtio_balloon")
	for least, ok := 0, true; ok; ok = wakeup.Sleep(ctx, interval) {
		now, err := readSmallPieces()
		if least = min(least, now); err == nil && now >= least+worthJoining {
			if err = os.WriteFile("/proc/sys/vm/compact_memory", []byte("1"), 0); err == nil {
				least, err = readSmallPieces()
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func hasBalloon() bool {
	kinds, _ := filepath.Glob("/sys/bus/virtio/devices/*/device") // the pattern is valid
	return slices.ContainsFunc(kinds, func(path string) bool {
		kind, err := os.ReadFile(path)
		return err == nil && string(kind) == "0x0005\n"
	})
}

func readSmallPieces() (bytes int, err error) {
	text, err := os.ReadFile("/proc/buddyinfo")
	return countSmallPages(string(text)) * os.Getpagesize(), err
}

// countSmallPages reads lines such as "Node 0, zone DMA32 5 3 …", with the free blocks of each order.
func countSmallPages(buddyinfo string) (pages int) {
	for line := range strings.Lines(buddyinfo) {
		for i, field := range strings.Fields(line) {
			if blocks, err := strconv.Atoi(field); err == nil && i >= 4 && i-4 < reportedOrder {
				pages += blocks << (i - 4)
			}
		}
	}
	return pages
}
