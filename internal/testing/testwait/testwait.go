// Package testwait lets tests poll for a condition instead of sleeping for a fixed time.
package testwait

import (
	"errors"
	"testing"
	"time"
)

// Until polls done until it returns true. It fails the test after limit, and names what it awaited.
func Until(t testing.TB, limit time.Duration, what string, done func() bool) {
	t.Helper()
	UntilNil(t, limit, what, func() error {
		if !done() {
			return errors.New("the condition is still false")
		}
		return nil
	})
}

// UntilNil polls check until it returns nil. It fails the test after limit, with the last error.
// The pause is a tenth of the time waited so far, from 1 to 250 ms. A quick condition is therefore
// seen soon, and a long wait costs little.
func UntilNil(t testing.TB, limit time.Duration, what string, check func() error) {
	t.Helper()
	start := time.Now()
	for err := check(); err != nil; err = check() {
		waited := time.Since(start)
		if waited > limit {
			t.Fatalf("%s: not within %v: %v", what, limit, err)
		}
		time.Sleep(min(max(waited/10, time.Millisecond), 250*time.Millisecond))
	}
}
