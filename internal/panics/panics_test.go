package panics

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
)

func logged(t *testing.T) *bytes.Buffer {
	var b bytes.Buffer
	LogTo(slog.New(slog.NewTextHandler(&b, nil)))
	t.Cleanup(func() { logger.Store(nil) })
	return &b
}

func breaksHere() { fill(nil) }

func fill(none map[string]int) { none["a"] = 1 }

// The caller continues after a panic, and the log shows where the panic happened.
func TestContain(t *testing.T) {
	log, before := logged(t), Counts()[Stream]
	serve := func() (err error) {
		defer Contain(Stream, func(e error) { err = e })
		breaksHere()
		return nil
	}
	if err := serve(); err == nil || strings.Contains(err.Error(), "nil map") {
		t.Errorf("the caller got %v, want an error that hides the panic's text", err)
	}
	if got := log.String(); !strings.Contains(got, "nil map") || !strings.Contains(got, "breaksHere") {
		t.Errorf("log: %s", got)
	}
	if n := Counts()[Stream] - before; n != 1 {
		t.Errorf("counted %d", n)
	}
}

// A second panic during the cleanup is contained too.
func TestContainedCleanup(t *testing.T) {
	log, before := logged(t), Counts()[Guest]
	func() {
		defer Contain(Guest, func(error) { breaksHere() })
		panic("first")
	}()
	if n := Counts()[Guest] - before; n != 2 || !strings.Contains(log.String(), "panic=first") {
		t.Errorf("counted %d; log: %s", n, log)
	}
}

func TestContainWithoutPanic(t *testing.T) {
	before := Counts()[DNS]
	func() {
		defer Contain(DNS, func(error) { t.Error("the callback was called without a panic") })
	}()
	if Counts()[DNS] != before {
		t.Error("a normal return was counted as a panic")
	}
}
