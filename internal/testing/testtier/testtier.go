// Package testtier tells a test which target runs it. make check runs the quick tests, make test
// adds the slow ones, and make test-all adds those that only a release needs.
package testtier

import (
	"os"
	"testing"
)

// Slow reports whether the slow tests run. FORMATION_LONG makes some of them larger.
func Slow() bool {
	return os.Getenv("FORMATION_SLOW") != "" || os.Getenv("FORMATION_LONG") != "" || All()
}

// All reports whether the tests for a release run.
func All() bool { return os.Getenv("FORMATION_ALL") != "" }

// NeedSlow skips t unless the slow tests run.
func NeedSlow(t testing.TB) {
	t.Helper()
	if !Slow() {
		t.Skip("make test runs this test; or set FORMATION_SLOW=1")
	}
}

// NeedAll skips t unless the tests for a release run.
func NeedAll(t testing.TB) {
	t.Helper()
	if !All() {
		t.Skip("make test-all runs this test; or set FORMATION_ALL=1")
	}
}
