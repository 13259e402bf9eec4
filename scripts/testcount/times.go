package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
)

// slowestShown is how many tests and packages the summary lists.
const slowestShown = 20

// actionStep is the Action of the event that testcount adds after each command. It does not count
// as a test.
const actionStep = "step"

// timings collects how long tests, packages and steps took.
type timings struct {
	tests, packages, steps []event
	parallel               map[string]bool // by package and test
}

// add keeps the time that e reports. A test's time includes its subtests, except the parallel ones,
// so only those are listed separately.
func (t *timings) add(e event) {
	switch {
	case e.Action == actionStep:
		t.steps = append(t.steps, e)
	case e.Action == "pause":
		t.parallel[e.name()] = true
	case e.Action != "pass" && e.Action != "fail", e.Elapsed == 0:
	case e.Test == "":
		t.packages = append(t.packages, e)
	case !strings.Contains(e.Test, "/") || t.parallel[e.name()]:
		t.tests = append(t.tests, e)
	}
}

// print lists the slowest tests and packages, and all steps in the order in which they ended.
func (t *timings) print(w io.Writer) {
	printSlowest(w, "slowest tests", t.tests)
	printSlowest(w, "slowest packages", t.packages)
	slices.SortStableFunc(t.steps, func(a, b event) int { return a.Time.Compare(b.Time) })
	fmt.Fprintln(w, "steps:")
	for _, e := range t.steps {
		fmt.Fprintf(w, "%8.1fs  %s (%.0fs of CPU)\n", e.Elapsed, e.Test, e.CPU)
	}
}

func printSlowest(w io.Writer, title string, events []event) {
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	fmt.Fprintf(w, "%s:\n", title)
	for _, e := range events[:min(len(events), slowestShown)] {
		fmt.Fprintf(w, "%8.1fs  %s\n", e.Elapsed, e.name())
	}
}
