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
	"strconv"
	"strings"
	"sync"
	"time"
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
		text, err := os.ReadFile("/proc/meminfo")
		if err != nil {
			return err
		}
		use := parseUse(string(text))
		if told != nil {
			limit.set(use, *told)
		}
		if limit.isExceeded(use) {
			err = dropCache(use)
		}
		if err == nil && (told != nil && *told < 0 || time.Since(pieces.at) >= interval) {
			err = pieces.join()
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

func (j *joiner) join() error {
	now, err := readSmallPieces()
	if j.at, j.least = time.Now(), min(j.least, now); err == nil && now >= j.least+worthJoining {
		if err = os.WriteFile("/proc/sys/vm/compact_memory", []byte("1"), 0); err == nil {
			j.least, err = readSmallPieces()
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
