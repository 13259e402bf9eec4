// Package testtier tells a test which target runs it. make check runs the quick tests, make test
// adds the slow ones, and make test-all adds those that only a release needs.
//
// make test first runs the quick tests with the race detector. It then runs, without the detector,
// each test that has skipped with a reason that starts with "make test ".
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

// Many reports whether a test should make as many runs as a release needs. The race detector would turn their minutes
// into an hour, so make test-all runs the tests of each file that calls Many or NeedMany once more without it.
func Many() bool { return All() && !Raced }

// NeedMany skips t unless Many is true.
func NeedMany(t testing.TB) {
	t.Helper()
	if !Many() {
		t.Skip("make test-all runs this test; or set FORMATION_ALL=1, without -race")
	}
}

// NeedPrepared returns a variable that names something that scripts/test.sh has prepared, such as a base.
// It skips t if the variable is not set.
func NeedPrepared(t testing.TB, variable string) string {
	t.Helper()
	value := os.Getenv(variable)
	if value == "" {
		t.Skipf("make test runs this test; or set %s as scripts/test.sh does", variable)
	}
	return value
}
