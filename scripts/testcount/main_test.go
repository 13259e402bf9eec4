package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The input comes from a real go test of packages that pass, fail, skip, panic and do not build.
func TestCountsARealRun(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":          "module m\n\ngo 1.21\n",
		"a/a_test.go":     "package a\nimport \"testing\"\nfunc TestOK(t *testing.T) { t.Run(\"sub\", func(*testing.T) {}) }\nfunc TestSkip(t *testing.T) { t.Skip(\"no\") }\n",
		"b/b_test.go":     "package b\nimport \"testing\"\nfunc TestBad(t *testing.T) { t.Error(\"because of this\"); t.Log(\"the log:\\nnoise\") }\n",
		"c/c_test.go":     "package c\nimport \"testing\"\nfunc TestC(t *testing.T) { undefined() }\n",
		"d/d_test.go":     "package d\nimport (\"os\"; \"testing\")\nfunc TestMain(m *testing.M) { os.Exit(3) }\n",
		"none/nothing.go": "package none\n",
	} {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command("go", "test", "-json", "-vet=off", "-mod=mod", "./...")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK=off") // other GOFLAGS would compile the standard library again
	stream, err := cmd.Output()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	var live bytes.Buffer
	if err := newCounter(&live).readEvents(bytes.NewReader(stream)); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"because of this", "undefined: undefined", "ok  \tm/a", "FAIL\tm/b", "FAIL\tm/d"} {
		if !strings.Contains(live.String(), want) {
			t.Errorf("the live output lacks %q:\n%s", want, &live)
		}
	}
	file := filepath.Join(dir, "events")
	if err := os.WriteFile(file, stream, 0o644); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if err := printSummary(&out, []string{file}); !errors.Is(err, errFailed) {
		t.Errorf("sum: %v, want errFailed", err)
	}
	if want := "failed: m/b TestBad\n    b_test.go:3: because of this\n    b_test.go:3: the log:\n"; !strings.Contains(out.String(), want) || strings.Contains(out.String(), "noise") {
		t.Errorf("got %q, want it to contain %q, and no further lines of the log", &out, want)
	}
	if want := "skipped: no\n\tm/a TestSkip\n"; !strings.Contains(out.String(), want) {
		t.Errorf("got %q, want it to contain %q", &out, want)
	}
	if want := "2 passed, 3 failed, 1 skipped\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("got %q, want it to end in %q", &out, want)
	}
}

func TestStepsCount(t *testing.T) {
	file := filepath.Join(t.TempDir(), "steps")
	if err := runStep(file, "good", []string{"true"}); err != nil {
		t.Errorf("good step: %v", err)
	}
	if err := runStep(file, "bad", []string{"sh", "-c", "echo why; exit 1"}); !errors.Is(err, errFailed) {
		t.Errorf("bad step: %v", err)
	}
	var out bytes.Buffer
	if err := printSummary(&out, []string{file}); !errors.Is(err, errFailed) {
		t.Errorf("sum: %v", err)
	}
	steps := regexp.MustCompile(`(?s)^.*steps:\n +[0-9.]+s  good \(\d+s of CPU\)\n +[0-9.]+s  bad \(\d+s of CPU\)\n`)
	if want := "failed: check bad\n1 passed, 1 failed, 0 skipped\n"; steps.ReplaceAllString(out.String(), "") != want || !steps.Match(out.Bytes()) {
		t.Errorf("got %q, want the times of both steps and then %q", &out, want)
	}
}

func TestSummaryListsTheSlowest(t *testing.T) {
	events := []event{
		{Action: "pass", Package: "a", Test: "TestTable/in_turn", Elapsed: 80},
		{Action: "pause", Package: "a", Test: "TestTable/parallel"},
		{Action: "pass", Package: "a", Test: "TestTable/parallel", Elapsed: 70},
		{Action: "fail", Package: "a", Test: "TestTable", Elapsed: 90},
		{Action: "fail", Package: "a", Elapsed: 160},
		{Action: "pass", Package: "b", Elapsed: 465},
	}
	want := "slowest tests:\n    90.0s  a TestTable\n    70.0s  a TestTable/parallel\n"
	for n := 1; n <= 30; n++ {
		events = append(events, event{Action: "pass", Package: "b", Test: fmt.Sprint("Test", n), Elapsed: float64(n)})
	}
	for n := 30; n > 12; n-- {
		want += fmt.Sprintf("    %d.0s  b Test%[1]d\n", n)
	}
	want += "slowest packages:\n   465.0s  b\n   160.0s  a\nsteps:\n"
	c := newCounter(io.Discard)
	for _, e := range events {
		c.addEvent(e)
	}
	var out strings.Builder
	c.times.print(&out)
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}

func TestNoTestsIsAFailure(t *testing.T) {
	file := filepath.Join(t.TempDir(), "empty")
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := printSummary(&bytes.Buffer{}, []string{file}); err == nil {
		t.Error("a run without tests passed")
	}
}
