package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// writeTier writes a file of events. Each result is "ACTION PACKAGE TEST", and for a skip also its reason.
func writeTier(t *testing.T, results ...string) string {
	var b strings.Builder
	for _, result := range results {
		part := strings.SplitN(result+" ", " ", 4)
		test := `"Package":"` + part[1] + `","Test":"` + part[2] + `"`
		b.WriteString(`{"Action":"output",` + test + `,"Output":"    a_test.go:1: ` + strings.TrimSpace(part[3]) + `\n"}` + "\n")
		b.WriteString(`{"Action":"` + part[0] + `",` + test + "}\n")
	}
	file := filepath.Join(t.TempDir(), "events")
	if err := os.WriteFile(file, []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestMakeTestRunsWhatTheQuickTierLeftToIt(t *testing.T) {
	quick := writeTier(t,
		"pass m/a TestQuick",
		"skip m/a TestSlow make test runs this test",
		"skip m/a TestRaced make test runs this test",
		"skip m/b TestTable/slow make test installs chromium",
		"pass m/b TestTable",
		"skip m/c TestRelease make test-all runs this test",
		"skip m/c TestRoot needs root")
	raced := writeTier(t, "pass m/a TestRaced")
	var out strings.Builder
	if err := printLeft(&out, []string{quick, raced}); err != nil || out.String() != "^(TestSlow|TestTable)$\nm/a\nm/b\n" {
		t.Errorf("left: %q, %v", &out, err)
	}
	if err := printLeft(&out, []string{raced}); err == nil {
		t.Error("an empty list would make go test run the wrong package")
	}

	slow := writeTier(t, "pass m/a TestSlow", "fail m/b TestTable/slow", "fail m/b TestTable")
	for _, files := range [][]string{{quick, raced, slow}, {slow, raced, quick}} {
		out.Reset()
		if err := printSummary(&out, files); !errors.Is(err, errFailed) || !strings.HasSuffix(out.String(), "3 passed, 2 failed, 2 skipped\n") {
			t.Errorf("want each test counted once, with its worst result; got %v\n%s", err, &out)
		}
	}
}
