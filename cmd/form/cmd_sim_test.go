package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/sim"
	"github.com/formthefog/formation/sim/live"
	"github.com/formthefog/formation/sim/proc"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

// countdownContext ends after a given number of calls to Err.
type countdownContext struct {
	context.Context
	left int
}

func (c *countdownContext) Err() error {
	if c.left--; c.left < 0 {
		return context.Canceled
	}
	return nil
}

// Ctrl-C ends a simulation at any point. form reports the run so far, and writes complete files.
func TestSimIsInterrupted(t *testing.T) {
	for _, c := range []struct {
		about string
		args  []string
		asked int // calls to Err before the interrupt
		cut   bool
	}{
		{"before the run starts", nil, 0, true},
		{"during the run", nil, 40, true},
		{"during the repeat run", nil, 200, false},
		{"during the first of many seeds", []string{"--seeds", "1000"}, 40, true},
	} {
		t.Run(c.about, func(t *testing.T) {
			dir := t.TempDir()
			lines, html := filepath.Join(dir, "run.jsonl"), filepath.Join(dir, "run.html")
			var out, talk bytes.Buffer
			a := &app{p: cli.NewPrinter(&out, &talk), stdout: &out, stderr: &talk, getenv: func(string) string { return "" }}
			root := newRootCommand(a)
			root.SetArgs(append([]string{"sim", "run", "node-dies", "--nodes", "6", "--seed", "3", "--json", "--jsonl", lines, "--html", html}, c.args...))
			ctx := &countdownContext{t.Context(), c.asked}
			if code := a.reportError(root.ExecuteContext(ctx)); code != 1 || !strings.Contains(talk.String(), "error: interrupted\n") {
				t.Fatalf("exits %d: %s", code, &talk)
			}
			if ctx.left > -1 || ctx.left < -40 {
				t.Errorf("the run checked its context %d times after the interrupt, want 1 to 40", -ctx.left)
			}
			var r sim.Result
			must(t, json.Unmarshal(out.Bytes(), &r))
			if r.Cut != c.cut || len(r.Bad) > 0 {
				t.Errorf("cut %v, bad %v", r.Cut, r.Bad)
			}
			raw, err := os.ReadFile(lines)
			must(t, err)
			rec, err := record.Read(bytes.NewReader(raw))
			must(t, err)
			if end := rec.Lines[len(rec.Lines)-1].End; end.Cut != c.cut || end.Hash != r.Hash {
				t.Errorf("the recording ends with %+v: wrong cut flag or hash", end)
			}
			page, err := os.ReadFile(html)
			must(t, err)
			if strings.Contains(string(page), "The run was cut short") != c.cut || !strings.HasSuffix(strings.TrimSpace(string(page)), "</script>") {
				t.Error("the HTML page is incomplete, or wrong about whether the run was cut short")
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) != 2 {
				t.Errorf("leaves %v, %v", left, err)
			}
		})
	}
}

// Ctrl-C also ends a run in tier live, and form reports and writes the run so far.
func TestSimLiveIsInterrupted(t *testing.T) {
	dir := t.TempDir()
	file, lines := filepath.Join(dir, "days.yaml"), filepath.Join(dir, "run.jsonl")
	const days = `about: nobody waits for its end
nodes: 6
tiers: [live]
workload: {instances: 2, replicas: 1, changes: 1s}
schedule: [{at: 1s, do: bounce, node: up, for: 5s}]
until: 2000h
expect: {settle: 1m}
`
	must(t, os.WriteFile(file, []byte(days), 0o600))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	form := exec.CommandContext(ctx, "form", "sim", "replay", file, "--seed", "1", "--tier", "live", "--json", "--jsonl", lines)
	var out bytes.Buffer
	form.Stdout = &out
	talk, err := form.StderrPipe()
	if err == nil {
		err = form.Start()
	}
	must(t, err)
	said := bufio.NewReader(talk)
	if line, err := said.ReadString('\n'); err != nil || !strings.Contains(line, "step 0 at 1s: bounce") {
		t.Fatalf("says %q, %v", line, err)
	}
	must(t, form.Process.Signal(os.Interrupt))
	rest, err := io.ReadAll(said)
	must(t, err)
	err = form.Wait()
	if form.ProcessState.ExitCode() != 1 || !bytes.HasSuffix(rest, []byte("error: interrupted\n")) {
		t.Fatalf("%v: %s", err, rest)
	}
	var r live.Result
	if err := json.Unmarshal(out.Bytes(), &r); err != nil || !r.Cut || len(r.Bad) > 0 {
		t.Errorf("%v: cut %v, bad %v", err, r.Cut, r.Bad)
	}
	raw, err := os.ReadFile(lines)
	must(t, err)
	rec, err := record.Read(bytes.NewReader(raw))
	if err != nil || !rec.Lines[len(rec.Lines)-1].End.Cut {
		t.Errorf("the recording is unreadable (%v) or not marked as cut short", err)
	}
}

// The table in docs/reference/scenarios.md lists the verbs and expectations that each tier does not refuse.
func TestTiersAreDocumented(t *testing.T) {
	refuses := map[string]func(*scenario.Plan) error{
		tierDES: sim.Refuses,
		tierLive: func(p *scenario.Plan) error {
			if live.Ignores(p.Expect) {
				return errors.New("it does not look at it")
			}
			p.Workload.Confidential = 1
			return live.Refuses(p)
		},
		tierProc: func(p *scenario.Plan) error { return proc.Refuse(p, tierProc) },
		tierVM:   func(p *scenario.Plan) error { return proc.Refuse(p, tierVM) },
	}
	var b strings.Builder
	row := func(what string, p func(tier string) *scenario.Plan) {
		fmt.Fprintf(&b, "| `%s` |", what)
		for _, tier := range scenario.Tiers {
			mark := " – |"
			if refuses[tier](p(tier)) == nil {
				mark = " ✓ |"
			}
			b.WriteString(mark)
		}
		b.WriteString("\n")
	}
	head := func(of string) {
		fmt.Fprintf(&b, "| %s | `%s` |\n|---|%s\n", of, strings.Join(scenario.Tiers, "` | `"), strings.Repeat(":-:|", len(scenario.Tiers)))
	}
	head("Verb")
	for _, v := range scenario.Verbs {
		row(v.Name, func(tier string) *scenario.Plan {
			return &scenario.Plan{Scenario: &scenario.Scenario{Tiers: []string{tier}}, Nodes: 6, Steps: []scenario.Step{{Do: v.Name}}}
		})
	}
	b.WriteString("\n")
	head("Expectation")
	for _, e := range []struct {
		name string
		is   scenario.Expect
	}{
		{"settle", scenario.Expect{Settle: 1}}, {"agree", scenario.Expect{Agree: 1}}, {"deaths", scenario.Expect{Deaths: 1}}, {"moves", scenario.Expect{Moves: "none"}},
		{"takeovers", scenario.Expect{Takeovers: "some"}}, {"takeover-budget", scenario.Expect{Budget: true}}, {"no-false-deaths", scenario.Expect{Alive: true}},
		{"side-serves", scenario.Expect{Sides: 1}}, {"side-stops", scenario.Expect{Stops: 1}}, {"served-always", scenario.Expect{Always: true}},
		{"sleepers-take-nothing", scenario.Expect{Slept: true}}, {"delivery-p99", scenario.Expect{Delivery: 1}}, {"sends", scenario.Expect{Sends: 1}},
		{"keys", scenario.Expect{Keys: 1}}, {"served", scenario.Expect{Served: 1}}, {"truthful", scenario.Expect{Truthful: 1}},
	} {
		row(e.name, func(tier string) *scenario.Plan {
			return &scenario.Plan{Scenario: &scenario.Scenario{Tiers: []string{tier}, Expect: e.is}, Nodes: 6}
		})
	}
	const file = "../../docs/reference/scenarios.md"
	raw, err := os.ReadFile(file)
	must(t, err)
	const begin, end = "TestTiersAreDocumented -->\n", "<!-- end of tiers -->"
	before, rest, ok := strings.Cut(string(raw), begin)
	_, after, closed := strings.Cut(rest, end)
	if !ok || !closed {
		t.Fatal("the page lacks the markers around the table of tiers")
	}
	golden.Check(t, file, before+begin+b.String()+end+after)
}
