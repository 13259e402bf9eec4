package nodelog

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// A warning that repeats every second for an hour is logged a few times, with a count.
func TestRepeatedWarningsAreCounted(t *testing.T) {
	now := time.Unix(0, 0)
	var out bytes.Buffer
	log := slog.New(dedupHandler{Handler: slog.NewTextHandler(&out, nil), repeats: NewRepeatLimiter(func() time.Time { return now })}).With("part", "reconcile")
	for i := range 3600 { // the name of a temporary file differs each time
		log.Warn("reconcile", "err", fmt.Sprintf("write .vms.json-%d: the disk is full", 793011977+i*7919))
		now = now.Add(time.Second)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if len(lines) != 6 || strings.Contains(lines[0], "times=") || !strings.Contains(lines[1], "times=60") || !strings.Contains(lines[2], "times=120") {
		t.Errorf("got %d lines:\n%s", len(lines), &out)
	}
}

// A removed node reconnects every second from a new port. Its refusal is logged rarely.
func TestRefusedPeerIsLoggedRarely(t *testing.T) {
	now := time.Unix(0, 0)
	var out bytes.Buffer
	log := slog.New(dedupHandler{Handler: slog.NewTextHandler(&out, nil), repeats: NewRepeatLimiter(func() time.Time { return now })})
	for port := range 1200 {
		log.Info("peer not admitted", "peer", "a", "addr", port, "reason", "it was taken out")
		now = now.Add(time.Second)
	}
	log.Info("peer not admitted", "peer", "b", "addr", 1, "reason", "it was taken out")
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if len(lines) != 4 || strings.Contains(lines[0], "times=") || !strings.Contains(lines[1], "times=300") || !strings.Contains(lines[2], "times=600") || !strings.Contains(lines[3], "peer=b") {
		t.Errorf("got %d lines:\n%s", len(lines), &out)
	}
}

func TestOnlyEqualWarningsAreRepeats(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(dedupHandler{Handler: slog.NewTextHandler(&out, nil), repeats: NewRepeatLimiter(time.Now)})
	for range 2 {
		log.Info("VM started") // each one is logged
	}
	log.Warn("fetch failed", "pack", "a")
	log.Warn("fetch failed", "pack", "b")
	log.With("part", "store").Warn("fetch failed", "pack", "a")
	log.Warn("fetch failed", "pack", "a")
	if got := strings.Count(out.String(), "\n"); got != 5 {
		t.Errorf("got %d lines, want 5:\n%s", got, &out)
	}
}
