// Package golden compares the output of a test with a file in the repository.
// `REWRITE=1 go test ./PACKAGE` writes the files instead; review the result with git diff.
package golden

import (
	"os"
	"strings"
	"testing"
)

// Rewriting reports whether the tests were asked to write their golden files.
func Rewriting() bool { return os.Getenv("REWRITE") != "" }

// Check fails the test unless the file contains exactly got, and shows the first line that differs.
func Check(t testing.TB, file, got string) {
	t.Helper()
	if Rewriting() {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatalf("%v; REWRITE=1 go test creates the file", err)
	}
	gotLines, wantLines := strings.Split(got+"\n(end)", "\n"), strings.Split(string(want)+"\n(end)", "\n")
	for i := range min(len(gotLines), len(wantLines)) {
		if gotLines[i] != wantLines[i] {
			t.Errorf("%s:%d differs; if that is intended, run the test with REWRITE=1\n got: %s\nwant: %s", file, i+1, gotLines[i], wantLines[i])
			return
		}
	}
}
