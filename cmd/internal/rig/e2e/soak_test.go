//go:build e2e && linux

package e2e

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/sim/proc"
	"github.com/formthefog/formation/sim/record"
)

// readRecording reads a run's recording, and counts its events by kind.
func readRecording(t *testing.T, file string) (*record.Recording, map[string]int) {
	t.Helper()
	raw, err := os.ReadFile(file)
	must(t, err)
	rec, err := record.Read(bytes.NewReader(raw))
	must(t, err)
	n := map[string]int{}
	for _, l := range rec.Lines {
		switch {
		case l.Node != nil && slices.Contains(l.Node.Is, record.Down):
			n["down"]++
		case l.Replica != nil && l.Replica.Runs && l.Replica.Name != "":
			n["runs"]++
		case l.Traffic != nil && l.Traffic.Messages[0] > 0 && l.Traffic.Bytes[0] > 0:
			n["traffic"]++
		case l.Step != nil:
			n["step"]++
		case l.Net != nil:
			n["net"]++
		}
	}
	return rec, n
}

// procRun is a running form sim run SCENARIO --tier proc.
type procRun struct {
	*exec.Cmd
	out   strings.Builder
	talk  []string
	lines chan string
}

func startProc(t *testing.T, scenario string, args ...string) *procRun {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	t.Cleanup(cancel)
	r := &procRun{lines: make(chan string)}
	r.Cmd = exec.CommandContext(ctx, filepath.Join(requireEnv(t, "FORMATION_BIN"), "form"), append([]string{"sim", "run", scenario, "--tier", "proc", "--seed", "1"}, args...)...)
	r.Cancel = func() error { return r.Process.Signal(syscall.SIGINT) } // lets it clean up
	r.Stdout = &r.out
	talk, err := r.StderrPipe()
	if err == nil {
		err = r.Start()
	}
	must(t, err)
	go r.listen(talk)
	return r
}

func (r *procRun) listen(talk io.Reader) {
	defer close(r.lines)
	for sc := bufio.NewScanner(talk); sc.Scan(); {
		r.lines <- sc.Text()
	}
}

func (r *procRun) awaitLine(t *testing.T, word string) {
	t.Helper()
	for line := range r.lines {
		r.talk = append(r.talk, line)
		if strings.Contains(line, word) {
			return
		}
	}
	t.Fatalf("the run never printed %q:\n%s", word, strings.Join(r.talk, "\n"))
}

// end waits for the process and returns its error.
func (r *procRun) end() error {
	for line := range r.lines {
		r.talk = append(r.talk, line)
	}
	return r.Wait()
}

// Real daemons run for a minute under kill -9, partitions, loss and full disks. Before that, one
// run is killed and one is interrupted. Only the killed run may leave anything behind, and the next
// run must remove it.
func TestE2ESoak(t *testing.T) {
	testtier.NeedAll(t)
	requireRoot(t)
	before := hostState(t)
	killed := startProc(t, "soak")
	killed.awaitLine(t, "daemons run and know each other")
	must(t, killed.Process.Kill())
	_ = killed.end() // it was killed
	if during := hostState(t); during == before {
		t.Error("hostState found no leftovers of a killed run, so this test cannot detect leftovers")
	}

	dir := t.TempDir()
	cut := filepath.Join(dir, "cut.jsonl")
	interrupted := startProc(t, "soak", "--jsonl", cut)
	interrupted.awaitLine(t, "cleaned up after the killed run")
	interrupted.awaitLine(t, "daemons run and know each other")
	must(t, interrupted.Process.Signal(os.Interrupt))
	err := interrupted.end()
	if interrupted.ProcessState.ExitCode() != 1 {
		t.Errorf("interrupted: %v\n%s", err, strings.Join(interrupted.talk, "\n"))
	}
	if after := hostState(t); after != before {
		t.Errorf("the host's state changed; after the interrupted run:\n%s\nbefore:\n%s", after, before)
	}

	if rec, _ := readRecording(t, cut); !rec.Lines[len(rec.Lines)-1].End.Cut {
		t.Error("the interrupted run's recording is not marked as cut short")
	}

	lines, page := filepath.Join(dir, "run.jsonl"), filepath.Join(dir, "run.html")
	whole := startProc(t, "soak", "--for", "60s", "--json", "--jsonl", lines, "--html", page)
	err = whole.end()
	var res proc.Result
	if jerr := json.Unmarshal([]byte(whole.out.String()), &res); err != nil || jerr != nil {
		t.Fatalf("%v, %v:\n%s\n%s", err, jerr, whole.out.String(), strings.Join(whole.talk, "\n"))
	}
	t.Logf("%d steps in %v, %d statements acknowledged, %d attempts unanswered\n\t%s", res.Steps, res.Real, res.Acknowledged, res.Unanswered, strings.Join(res.Notes, "\n\t"))
	if res.Nodes != 7 || res.Steps < 10 || res.Acknowledged < 10 {
		t.Errorf("want 7 nodes, at least 10 steps and at least 10 acknowledged statements: %+v", res)
	}
	rec, n := readRecording(t, lines)
	t.Logf("recorded: %v", n)
	if m := res.Metrics; n["step"] != res.Steps || n["down"] == 0 || n["runs"] == 0 || n["net"] < 2 || n["traffic"] < 50 ||
		m.Repair.Count == 0 || len(m.Traffic) != 1 || !slices.Equal(rec.Unknown, res.Unknown) {
		t.Errorf("the recording is incomplete: line counts %v; metrics %+v", n, m)
	}
	if drawn, err := os.ReadFile(page); err != nil || !bytes.Contains(drawn, []byte("Tier proc does not see single events, ")) {
		t.Errorf("the HTML page is unreadable (%v) or does not list what the tier cannot observe", err)
	}
	if after := hostState(t); after != before {
		t.Errorf("the host's state changed; after the run:\n%s\nbefore:\n%s", after, before)
	}
}

// Real daemons with worldwide latencies, on links that lose, duplicate and corrupt packets,
// converge. The page shows them on the map.
func TestE2EFarApart(t *testing.T) {
	requireRoot(t)
	before := hostState(t)
	lines := filepath.Join(t.TempDir(), "run.jsonl")
	r := startProc(t, "far-apart", "--for", "15s", "--json", "--jsonl", lines)
	err := r.end()
	var res proc.Result
	if jerr := json.Unmarshal([]byte(r.out.String()), &res); err != nil || jerr != nil {
		t.Fatalf("%v, %v:\n%s\n%s", err, jerr, r.out.String(), strings.Join(r.talk, "\n"))
	}
	t.Logf("%v\n\t%s", res.Real, strings.Join(res.Notes, "\n\t"))
	if rec, _ := readRecording(t, lines); len(rec.At) != res.Nodes || len(rec.Regions) != 19 {
		t.Errorf("places: %v of %d", rec.At, len(rec.Regions))
	}
	if after := hostState(t); after != before {
		t.Errorf("the host's state changed; after the run:\n%s\nbefore:\n%s", after, before)
	}
}

// playSite runs the faults of one role in a site, and returns what the visitor saw of each.
func playSite(t *testing.T, role string, args ...string) (cells []string) {
	r := startProc(t, "site-"+role, append(args, "--json")...)
	err := r.end()
	var res proc.Result
	if jerr := json.Unmarshal([]byte(r.out.String()), &res); err != nil || jerr != nil {
		t.Fatalf("%v, %v:\n%s\n%s", err, jerr, r.out.String(), strings.Join(r.talk, "\n"))
	}
	cells = lists.Filter(res.Notes, func(note string) bool { return strings.HasPrefix(note, role+", ") })
	t.Log(strings.Join(cells, "\n"))
	return cells
}

// The holder's disk fills up, and then its successor is killed.
func TestE2ESiteSurvivesItsHolder(t *testing.T) {
	requireRoot(t)
	if cells := playSite(t, "holder", "--for", "75s"); len(cells) != 2 {
		t.Errorf("want two faults: %q", cells)
	}
}

func TestE2ESiteSurvivesEveryFault(t *testing.T) {
	testtier.NeedAll(t)
	requireRoot(t)
	for _, role := range []string{"first", "ingress", "holder", "standby", "witness"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			if cells := playSite(t, role); len(cells) != 9 {
				t.Errorf("want nine faults: %q", cells)
			}
		})
	}
}

// requireRoot skips tests that create network namespaces and mounts. CI runs as root.
func requireRoot(t *testing.T) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("network namespaces and mounts need root")
	}
}

// hostState lists what a run must leave unchanged: everything on the machine that has the
// simulator's name, and this namespace's interfaces, routes and firewall.
func hostState(t *testing.T) string {
	t.Helper()
	const script = `
for p in /proc/[0-9]*; do
	if tr '\0' '\n' <"$p/environ" 2>/dev/null | grep -q '^FORMATION_SIM='; then tr '\0' ' ' <"$p/cmdline"; echo; fi
done
ls /run/formsim /run/netns 2>/dev/null | grep formsim-
grep formsim /proc/self/mounts
grep formsim /proc/net/unix
ip -o link | sed 's/ state.*//'
ip route
nft list tables
true`
	out, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output()
	must(t, err)
	return string(out)
}
