package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
)

// leftToMakeTest starts the reason of each skipped test that make test runs; see package testtier.
const leftToMakeTest = "make test "

// readResults gives each test one result: a failure outweighs a pass, and a pass outweighs a skip.
func readResults(files []string) (*resultCounter, error) {
	c := newCounter(io.Discard)
	for _, name := range files {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(c.readEvents(f), f.Close()); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	for _, name := range c.failures {
		delete(c.passed, name)
		delete(c.skips, name)
	}
	maps.DeleteFunc(c.skips, func(name, _ string) bool { return c.passed[name] })
	return c, nil
}

// printLeft prints one argument of go test -run a line. A skipped subtest brings its whole test.
func printLeft(w io.Writer, files []string) error {
	c, err := readResults(files)
	if err != nil {
		return err
	}
	packages, tests := map[string]bool{}, map[string]bool{}
	for name, why := range c.skips {
		if strings.HasPrefix(why, leftToMakeTest) {
			path, test, _ := strings.Cut(name, " ")
			test, _, _ = strings.Cut(test, "/")
			packages[path], tests[test] = true, true
		}
	}
	if len(tests) == 0 {
		return errors.New("no test was left to make test")
	}
	_, err = fmt.Fprintf(w, "^(%s)$\n%s\n", strings.Join(slices.Sorted(maps.Keys(tests)), "|"), strings.Join(slices.Sorted(maps.Keys(packages)), "\n"))
	return err
}

func printSummary(w io.Writer, files []string) error {
	c, err := readResults(files)
	if err != nil {
		return err
	}
	c.times.print(w)
	skipped := map[string][]string{} // by reason
	for _, name := range slices.Sorted(maps.Keys(c.skips)) {
		skipped[c.skips[name]] = append(skipped[c.skips[name]], name)
	}
	for _, why := range slices.Sorted(maps.Keys(skipped)) {
		fmt.Fprintf(w, "skipped: %s\n\t%s\n", why, strings.Join(skipped[why], "\n\t"))
	}
	for _, name := range c.failures { // last, because a CI service may show only the end
		fmt.Fprintf(w, "failed: %s\n%s", name, c.messages[name])
	}
	fmt.Fprintf(w, "%d passed, %d failed, %d skipped\n", len(c.passed), len(c.failures), len(c.skips))
	switch {
	case len(c.failures) > 0:
		return errFailed
	case len(c.passed) == 0:
		return errors.New("no test ran")
	}
	return nil
}
