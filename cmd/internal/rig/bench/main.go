// Command bench measures Formation's performance targets and prints one line per figure:
//
//	bench: NAME VALUE UNIT (target TARGET) ok|short
//
// It exits 0 even if figures miss their targets. Ratios compare measurements within one run, so
// that a slow machine does not look like slow code. A repeated measurement reports its median. If a
// figure cannot be measured, its value is "failed" and the reason is on stderr.
//
// measurements.go lists the figures. Each of the other files measures one area.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/wg/wgtest"
)

// figure is one line of output.
type figure struct {
	Name   string // such as "fetch-ratio"; matched by BENCH=regexp
	Unit   string // "x", "MiB", "%", "s"
	Target float64
	AtMost bool // the target is an upper bound; otherwise a lower one
}

func (f figure) targetText() string {
	sign := ">="
	if f.AtMost {
		sign = "<="
	}
	return sign + " " + formatValue(f.Target)
}

func (f figure) isMet(value float64) bool {
	if f.AtMost {
		return value <= f.Target
	}
	return value >= f.Target
}

// measurement produces the values of its figures by name. It runs Rounds times (0 means once), and
// each figure is the median of the rounds that reported it.
type measurement struct {
	Figures  []figure
	Rounds   int
	Timeout  time.Duration // of one round; 0 means none
	InMemory bool          // env.Dir is in memory if possible, so that fsync is free
	Run      func(ctx context.Context, e *env) (map[string]float64, error)
}

// env contains the resources that a measurement may use.
type env struct {
	Dir     string   // temporary folder, new for every round
	Bin     string   // folder with form, formd and form-guest
	BaseCAR string   // the debian:12 base; may be absent
	Environ []string // extra environment variables for formd
	Log     io.Writer
	// Wanted matches the selected figures. A measurement may skip the others.
	Wanted *regexp.Regexp
	// NetNS is where formd and form run, and Address is formd's there. nil: on the host's loopback.
	NetNS   *wgtest.NetNS
	Address string

	cleanups *[]func() error // copies of the env share them
}

// atEnd adds a cleanup that runs when e ends: with its round, or with an inner call of withCleanups.
func (e *env) atEnd(cleanup func() error) { *e.cleanups = append(*e.cleanups, cleanup) }

// withCleanups calls f with a copy of e, and then the cleanups that f has added, the last one first.
func withCleanups[T any](e env, f func(*env) (T, error)) (_ T, err error) {
	e.cleanups = new([]func() error)
	defer func() {
		for _, cleanup := range slices.Backward(*e.cleanups) {
			err = errors.Join(err, cleanup())
		}
	}()
	return f(&e)
}

// runInBackground calls run with a context that stop ends. stop returns run's error.
func runInBackground(ctx context.Context, run func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	return func() error {
		cancel()
		return <-ended
	}
}

func (e *env) logf(format string, args ...any) {
	// Progress output is optional.
	_, _ = fmt.Fprintf(e.Log, "bench: "+format+"\n", args...)
}

// command returns a command that runs in NetNS, if there is one.
func (e *env) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	if e.NetNS != nil {
		return e.NetNS.Command(ctx, append([]string{program}, args...)...)
	}
	return exec.CommandContext(ctx, program, args...)
}

func main() {
	build.SandboxMain()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := runChildOrMeasure(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// runChildOrMeasure runs the task of a measurement's child process, if the environment has one.
func runChildOrMeasure(ctx context.Context) error {
	switch {
	case os.Getenv(peerEnv) != "":
		return runPeerChild(ctx, os.Getenv(peerEnv))
	case os.Getenv(stateEnv) != "":
		return runStateChild(ctx, os.Getenv(stateEnv))
	case os.Getenv(tapEnv) != "":
		return execTappedQEMU(os.Getenv(tapEnv), os.Args[1:])
	case os.Getenv(meshEnv) != "":
		return serveDevice(ctx, os.Getenv(meshEnv))
	}
	return run(ctx, os.Args[1:], os.Stdout, os.Stderr)
}

// childCommand returns a command that runs this program with task in an environment variable.
func childCommand(ctx context.Context, e *env, variable string, task any) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(task)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self)
	cmd.Env = append(os.Environ(), variable+"="+string(text))
	cmd.Stderr = e.Log
	return cmd, nil
}

func run(ctx context.Context, args []string, out, log io.Writer) error {
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.SetOutput(log)
	pattern := flags.String("run", ".", "regexp of figures to measure")
	list := flags.Bool("list", false, "list the figures without measuring")
	bin := flags.String("bin", os.Getenv("FORMATION_BIN"), "folder of the binaries")
	base := flags.String("base", os.Getenv("FORMATION_BASE"), "CAR of the base image")
	if err := flags.Parse(args); err != nil {
		return err
	}
	wanted, err := regexp.Compile(*pattern)
	if err != nil {
		return fmt.Errorf("-run: %w", err)
	}
	if *bin, err = filepath.Abs(cmp.Or(*bin, "bin")); err != nil {
		return err
	}
	matched := false
	for _, m := range measurements {
		if !slices.ContainsFunc(m.Figures, func(f figure) bool { return wanted.MatchString(f.Name) }) {
			continue
		}
		matched = true
		if *list {
			for _, f := range m.Figures {
				fmt.Fprintf(out, "%s %s (target %s)\n", f.Name, f.Unit, f.targetText())
			}
			continue
		}
		values, err := m.runRounds(ctx, env{Bin: *bin, BaseCAR: *base, Log: log, Wanted: wanted})
		if err != nil {
			fmt.Fprintf(log, "bench: %s: %v\n", m.Figures[0].Name, err)
		}
		for _, f := range m.Figures {
			if wanted.MatchString(f.Name) {
				fmt.Fprintln(out, formatLine(f, values[f.Name]))
			}
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	if !matched {
		return fmt.Errorf("no figure matches %q (see -list)", *pattern)
	}
	return nil
}

// runRounds also returns the values of the rounds before an error.
func (m measurement) runRounds(ctx context.Context, e env) (map[string][]float64, error) {
	values := map[string][]float64{}
	for range max(m.Rounds, 1) {
		got, err := m.runRound(ctx, e)
		for name, v := range got {
			values[name] = append(values[name], v)
		}
		if err != nil {
			return values, err
		}
	}
	return values, nil
}

func (m measurement) runRound(ctx context.Context, e env) (_ map[string]float64, err error) {
	if m.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.Timeout)
		defer cancel()
	}
	if m.InMemory {
		if e.Dir, err = os.MkdirTemp("/dev/shm", "formation-bench-*"); err != nil {
			e.logf("no /dev/shm: figures of the state include the disk")
		}
	}
	if e.Dir == "" {
		if e.Dir, err = os.MkdirTemp("", "formation-bench-*"); err != nil {
			return nil, err
		}
	}
	values, err := withCleanups(e, func(e *env) (map[string]float64, error) { return m.Run(ctx, e) })
	return values, errors.Join(err, os.RemoveAll(e.Dir))
}

func formatLine(f figure, values []float64) string {
	value, verdict := "failed", "short"
	if len(values) > 0 {
		m := median(values)
		value = formatValue(m)
		if f.isMet(m) {
			verdict = "ok"
		}
	}
	return fmt.Sprintf("bench: %s %s %s (target %s) %s", f.Name, value, f.Unit, f.targetText(), verdict)
}

// median returns the median of a non-empty list.
func median(values []float64) float64 {
	s := slices.Sorted(slices.Values(values))
	mid := len(s) / 2
	if len(s)%2 == 1 {
		return s[mid]
	}
	return (s[mid-1] + s[mid]) / 2
}

// formatValue prints three significant digits, without an exponent.
func formatValue(v float64) string {
	if v == 0 || math.IsNaN(v) || math.IsInf(v, 0) {
		return strconv.FormatFloat(v, 'f', -1, 64)
	}
	digits := max(2-int(math.Floor(math.Log10(math.Abs(v)))), 0)
	s := strconv.FormatFloat(v, 'f', digits, 64)
	if strings.Contains(s, ".") {
		s = strings.TrimRight(strings.TrimRight(s, "0"), ".")
	}
	return s
}
