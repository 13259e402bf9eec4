// Package page draws a recording as one HTML file, in which the reader can go to any moment of the
// run. It shows nodes, replicas, partitions, steps and broken invariants.
//
// The file needs no other file and no network, and its security policy tells the browser so. Text
// from the recording is never treated as markup. The page shows only what the recording has, and
// names what it lacks.
package page

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"os"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/record"
)

//go:embed embed/page.html
var layout string

//go:embed embed/page.css
var style string

//go:embed embed/page.js
var script string

// figure is one line of a table.
type figure struct{ Name, Value string }

// Write writes the page of a recording.
func Write(w io.Writer, r *record.Recording) error {
	d, failed := toPageData(r)
	data, err := json.Marshal(d) // escapes < as \u003c, so no text can end the script
	if err != nil {
		return err
	}
	end := r.Lines[len(r.Lines)-1].End
	escape, hidden := html.EscapeString, map[bool]string{true: " hidden"}
	markup := map[string]string{
		"scenario": escape(r.Scenario), "seed": escape(r.Seed), "about": escape(r.About), "replay": escape(r.Replay),
		"verdict": "✓ passed", "verdictClass": "good", "style": style, "script": script, "data": string(data),
		"hideReplicas":   hidden[slices.Contains(r.Unknown, record.OfReplicas)],
		"hideStatements": hidden[slices.Contains(r.Unknown, record.OfStatements)],
	}
	if failed > 0 {
		markup["verdict"], markup["verdictClass"] = fmt.Sprintf("✕ %d broken", failed), "bad"
	}
	for _, f := range metricRows(r, end) {
		markup["figures"] += "<tr><th>" + escape(f.Name) + "</th><td>" + escape(f.Value) + "</td></tr>"
	}
	if unseen := lists.Join(r.Unknown, ", ", func(of string) string { return unknownTexts[of] }); unseen != "" {
		markup["gaps"] = `<p class="keys">Tier ` + escape(r.Tier) + " does not see " + escape(unseen) + ".</p>"
	}
	for _, gap := range describeGaps(end) {
		markup["gaps"] += `<p class="left">` + escape(gap) + "</p>"
	}
	// With html/template, the linker would keep every exported method in form; see scripts/archtest/size_test.go.
	_, err = io.WriteString(w, os.Expand(layout, func(name string) string { return markup[name] }))
	return err
}

// pageData is a recording in the form that the page's script reads: mostly lists of numbers.
type pageData struct {
	Nodes    int             `json:"nodes"`
	End      record.Micros   `json:"end"`
	States   []string        `json:"states"`
	Regions  []record.Region `json:"regions,omitempty"`
	At       []int           `json:"at,omitempty"`
	Classes  []string        `json:"classes"`
	Replicas []string        `json:"replicas"` // names
	// Flat lists of (time, node, states as bits) and of (time, replica, node, whether it runs).
	NodeEvents    []int64   `json:"nodeEvents"`
	ReplicaEvents []int64   `json:"replicaEvents"`
	Nets          []net     `json:"nets"`
	Steps         []step    `json:"steps"`
	Broken        []broken  `json:"broken"`
	Traffic       []traffic `json:"traffic"`
}

type net struct {
	US    record.Micros `json:"us"`
	Sides [][]int       `json:"sides,omitempty"`
	Cuts  [][2]int      `json:"cuts,omitempty"`
	Loss  float64       `json:"loss"`
}

type step struct {
	US   record.Micros `json:"us"`
	Text string        `json:"text"`
	Node int           `json:"node"`
}

type broken struct {
	US   record.Micros `json:"us"`
	Of   string        `json:"of"`
	What string        `json:"what"`
}

type traffic struct {
	US       record.Micros `json:"us"`
	Messages []uint64      `json:"messages"`
	Slowest  record.Micros `json:"slowest"`
	Open     int           `json:"open"`
}

// toPageData converts a recording, and counts its broken invariants.
func toPageData(r *record.Recording) (*pageData, int) {
	d := &pageData{
		Nodes: r.Nodes, States: record.States, Regions: r.Regions, At: r.At, Classes: lists.OrEmpty(r.Classes), Replicas: []string{},
		NodeEvents: []int64{}, ReplicaEvents: []int64{}, Nets: []net{}, Steps: []step{}, Broken: []broken{}, Traffic: []traffic{},
	}
	number := map[string]int{}
	for _, l := range r.Lines {
		d.End = l.At
		switch {
		case l.Node != nil:
			d.NodeEvents = append(d.NodeEvents, int64(l.At), int64(l.Node.N), stateBits(l.Node.Is))
		case l.Replica != nil:
			id := fmt.Sprint(l.Replica.Instance, "/", l.Replica.Slot)
			k, known := number[id]
			if !known {
				k = len(d.Replicas)
				number[id] = k
				d.Replicas = append(d.Replicas, replicaName(l.Replica))
			}
			runs := int64(0)
			if l.Replica.Runs {
				runs = 1
			}
			d.ReplicaEvents = append(d.ReplicaEvents, int64(l.At), int64(k), int64(l.Replica.Node), runs)
		case l.Net != nil:
			d.Nets = append(d.Nets, net{l.At, l.Net.Sides, l.Net.Cuts, l.Net.Loss})
		case l.Step != nil:
			d.Steps = append(d.Steps, step{l.At, l.Step.Text, l.Step.Node})
		case l.Broken != nil:
			d.Broken = append(d.Broken, broken{l.At, l.Broken.Of, l.Broken.What})
		case l.Traffic != nil:
			d.Traffic = append(d.Traffic, traffic{l.At, l.Traffic.Messages, l.Traffic.Slowest, l.Traffic.Open})
		}
	}
	return d, len(d.Broken)
}

func replicaName(r *record.Replica) string {
	if r.Name == "" {
		return fmt.Sprintf("%.8s/%d", r.Instance, r.Slot)
	}
	return fmt.Sprintf("%s/%d", r.Name, r.Slot)
}

func stateBits(is []string) (b int64) {
	for _, s := range is {
		b |= 1 << max(0, slices.Index(record.States, s))
	}
	return b
}

var unknownTexts = map[string]string{
	record.OfEvents: "single events", record.OfStatements: "how statements spread", record.OfSends: "the messages per statement",
	record.OfReplicas: "what runs where", record.OfFetches: "the fetches of replicas that move", record.OfDeaths: "which nodes are confirmed dead",
}

func metricRows(r *record.Recording, end *record.End) (out []figure) {
	m := end.Metrics
	span := func(q record.Quantiles) string {
		if q.Count == 0 {
			return "–"
		}
		d := func(t record.Micros) time.Duration { return t.Duration().Round(time.Millisecond) }
		return fmt.Sprintf("p50 %v · p99 %v · at most %v (%d)", d(q.P50), d(q.P99), d(q.Most), q.Count)
	}
	say := func(of, name, format string, args ...any) {
		if !slices.Contains(r.Unknown, of) {
			out = append(out, figure{name, fmt.Sprintf(format, args...)})
		}
	}
	say("", "tier, nodes, steps", "%s, %d, %d", r.Tier, r.Nodes, r.Steps)
	say(record.OfEvents, "events, hash", "%d, %s", end.Events, end.Hash)
	say(record.OfStatements, "time to reach all nodes", "%s", span(m.Convergence))
	say(record.OfStatements, "overtaken, still spreading", "%d, %d", m.Overtaken, m.Open)
	say(record.OfSends, "messages per statement and node", "%.2f; %.2f duplicates per useful message", m.Sends, m.Duplicates)
	say(record.OfReplicas, "repair", "%s; %d not repaired", span(m.Repair), m.Unrepaired)
	say(record.OfReplicas, "replicas moved", "%d", m.Moves)
	say(record.OfFetches, "fetched for them", "%.1f MiB", float64(m.MovedBytes)/(1<<20))
	say(record.OfDeaths, "takeovers", "%d, %d from live nodes", m.Takeovers, m.WrongTakeovers)
	say(record.OfDeaths, "false deaths", "%d", m.FalseDeaths)
	for _, t := range m.Traffic {
		say("", t.Class, "%.2f messages, %.0f bytes per node and second", t.Messages, t.Bytes)
	}
	return out
}

func describeGaps(end *record.End) (out []string) {
	if end.Cut {
		out = append(out, "The run was cut short, so the recording ends early.")
	}
	for _, kind := range []string{"node", "net", "step", "replica", "statement", "broken", "traffic"} {
		if l, ok := end.Left[kind]; ok {
			at := l.Since.Duration().Round(time.Millisecond)
			out = append(out, fmt.Sprintf("The recording is full: %d lines of kind %s are left out, from %v on.", l.Lines, kind, at))
		}
	}
	return out
}
