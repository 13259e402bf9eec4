// Command testcount runs test commands and counts their results, so that all tiers end in one line:
// `N passed, N failed, N skipped`.
//
//	testcount go FILE [ARGS...]      run go test -json ARGS..., and write the events to FILE
//	testcount step FILE NAME CMD...  run any command as one test
//	testcount left FILE...           print a pattern for the tests that were left to make test, then their packages
//	testcount sum FILE...            print the times, then the line; exit 1 if anything failed
//
// While a tier runs, testcount prints one line per package and the output of failed tests. A test
// and each of its subtests count as one, as go test -v lists them, even if several tiers run them. A
// package that does not build or that panics counts as one failure.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		if !errors.Is(err, errFailed) {
			fmt.Fprintln(os.Stderr, "testcount:", err)
		}
		os.Exit(1)
	}
}

// errFailed means that tests failed. The failures have been printed already.
var errFailed = errors.New("tests failed")

func run(args []string) error {
	if len(args) >= 2 {
		switch args[0] {
		case "go":
			return goTest(args[1], args[2:])
		case "step":
			if len(args) >= 4 {
				return runStep(args[1], args[2], args[3:])
			}
		case "left":
			return printLeft(os.Stdout, args[1:])
		case "sum":
			return printSummary(os.Stdout, args[1:])
		}
	}
	return errors.New("usage: testcount go FILE [ARG]... | step FILE NAME CMD [ARG]... | left FILE [FILE] | sum FILE [FILE]")
}

// event is one line of go test -json.
type event struct {
	Time       time.Time `json:",omitzero"`
	Action     string
	Package    string  `json:",omitempty"`
	ImportPath string  `json:",omitempty"` // of build output
	Test       string  `json:",omitempty"`
	Elapsed    float64 `json:",omitempty"`
	Output     string  `json:",omitempty"`

	FailedBuild string  `json:",omitempty"`
	CPU         float64 `json:",omitempty"` // seconds; only for actionStep
}

func (e event) name() string { return strings.TrimSuffix(e.Package+" "+e.Test, " ") }

func goTest(file string, args []string) error {
	out, err := os.Create(file)
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := exec.Command("go", append([]string{"test", "-json"}, args...)...)
	cmd.Stderr = os.Stderr
	stream, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	start := time.Now()
	if err := cmd.Start(); err != nil {
		return err
	}
	c := newCounter(os.Stdout)
	readErr := c.readEvents(io.TeeReader(stream, out))
	if readErr != nil {
		// Drain the pipe, so that go test can finish.
		_, _ = io.Copy(out, stream)
	}
	waitErr := cmd.Wait()
	if err := recordTime(out, "go test: "+strings.TrimSuffix(filepath.Base(file), ".json"), start, cmd); err != nil {
		return err
	}
	switch {
	case readErr != nil:
		return readErr
	case waitErr != nil && len(c.failures) == 0:
		// Record the unexplained failure, so that the sum does not report success.
		return errors.Join(recordResult(out, "go test", false, waitErr.Error()), waitErr)
	case waitErr != nil:
		return errFailed
	}
	return nil
}

// runStep runs a command as the test name, and appends the result to file.
func runStep(file, name string, command []string) error {
	out, err := os.OpenFile(file, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer out.Close()
	start := time.Now()
	cmd := exec.Command(command[0], command[1:]...)
	text, runErr := cmd.CombinedOutput()
	mark := "ok  "
	if runErr != nil {
		mark = "FAIL"
		fmt.Printf("%s\n%s: %v\n", bytes.TrimRight(text, "\n"), name, runErr)
	}
	fmt.Printf("%s\t%s\t%.1fs\n", mark, name, time.Since(start).Seconds())
	if err := errors.Join(recordResult(out, name, runErr == nil, string(text)), recordTime(out, name, start, cmd)); err != nil {
		return err
	}
	if runErr != nil {
		return errFailed
	}
	return nil
}

func recordResult(w io.Writer, name string, passed bool, output string) error {
	action := "pass"
	if !passed {
		action = "fail"
	}
	enc := json.NewEncoder(w)
	return errors.Join(
		enc.Encode(event{Time: time.Now(), Action: "output", Package: "check", Test: name, Output: output}),
		enc.Encode(event{Time: time.Now(), Action: action, Package: "check", Test: name}),
	)
}

// recordTime records how long a command ran, and the CPU time of the command and its children.
func recordTime(w io.Writer, name string, start time.Time, cmd *exec.Cmd) error {
	e := event{Time: time.Now(), Action: actionStep, Test: name, Elapsed: time.Since(start).Seconds()}
	if p := cmd.ProcessState; p != nil { // nil if the command did not start
		e.CPU = (p.UserTime() + p.SystemTime()).Seconds()
	}
	return json.NewEncoder(w).Encode(e)
}

// resultCounter reads streams of events. It keeps a test's output until the result is known.
type resultCounter struct {
	w        io.Writer
	passed   map[string]bool   // by package and test
	skips    map[string]string // the reasons, by package and test
	failures []string
	output   map[string]*strings.Builder // by package and test
	messages map[string]string           // of failed tests; see lastMessages
	failedIn map[string]int              // by package
	times    timings
}

func newCounter(w io.Writer) *resultCounter {
	return &resultCounter{
		w: w, passed: map[string]bool{}, skips: map[string]string{}, output: map[string]*strings.Builder{},
		messages: map[string]string{}, failedIn: map[string]int{}, times: timings{parallel: map[string]bool{}},
	}
}

func (c *resultCounter) readEvents(r io.Reader) error {
	lines := bufio.NewReader(r)
	for {
		line, err := lines.ReadBytes('\n')
		if len(bytes.TrimSpace(line)) > 0 {
			var e event
			if jsonErr := json.Unmarshal(line, &e); jsonErr != nil {
				// A tool other than the test binary wrote this line.
				fmt.Fprintf(c.w, "%s", line)
			} else {
				c.addEvent(e)
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (c *resultCounter) addEvent(e event) {
	c.times.add(e)
	name := e.name()
	switch e.Action {
	case "output", "build-output":
		key := name
		if e.Action == "build-output" {
			key = e.ImportPath
		}
		if c.output[key] == nil {
			c.output[key] = &strings.Builder{}
		}
		c.output[key].WriteString(e.Output)
		return
	case "pass", "fail", "skip":
	default:
		return
	}
	if e.Test == "" {
		c.endPackage(e)
		return
	}
	switch e.Action {
	case "pass":
		c.passed[name] = true
	case "skip":
		why := "no reason is given"
		if text := c.output[name]; text != nil {
			for _, message := range messageStart.FindAllString(text.String(), -1) {
				_, why, _ = strings.Cut(message, ": ")
			}
		}
		c.skips[name] = why
	case "fail":
		c.failedIn[e.Package]++
		c.failures = append(c.failures, name)
		if text := c.output[name]; text != nil {
			c.messages[name] = lastMessages(text.String())
		}
		c.printOutput(name)
	}
	delete(c.output, name)
}

func (c *resultCounter) endPackage(e event) {
	switch e.Action {
	case "pass":
		fmt.Fprintf(c.w, "ok  \t%s\t%.1fs\n", e.Package, e.Elapsed)
	case "fail":
		if c.failedIn[e.Package] == 0 { // a build error, a panic in TestMain, or a timeout
			c.failures = append(c.failures, e.Package)
			if e.FailedBuild != "" {
				c.printOutput(e.FailedBuild)
			}
		}
		c.printOutput(e.Package)
		fmt.Fprintf(c.w, "FAIL\t%s\t%.1fs\n", e.Package, e.Elapsed)
	}
	delete(c.output, e.Package)
}

// messageStart matches the first line of a call of t.Log or t.Error.
var messageStart = regexp.MustCompile(`(?m)^ +\w+\.go:\d+: .{0,300}`)

// lastMessages shortens a failed test's output, in which the logs of daemons often bury the reason.
func lastMessages(output string) string {
	const most = 20
	var b strings.Builder
	lines := messageStart.FindAllString(output, -1)
	for _, line := range lines[max(0, len(lines)-most):] {
		fmt.Fprintln(&b, line)
	}
	return b.String()
}

func (c *resultCounter) printOutput(key string) {
	if text := c.output[key]; text != nil {
		fmt.Fprint(c.w, text.String())
		delete(c.output, key)
	}
}
