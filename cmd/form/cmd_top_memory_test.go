package main

import "testing"

func TestTopExplainsMemoryAboveTheGuestsSize(t *testing.T) {
	for used, want := range map[uint64]string{200 << 20: "200 MiB of 384 MiB", 384 << 20: "384 MiB of 384 MiB", 475 << 20: "475 MiB (384 MiB guest + QEMU)"} {
		if got := memoryText(used, 384<<20); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
