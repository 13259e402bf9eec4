package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/formthefog/formation/internal/node/usage/ledger"
	"github.com/formthefog/formation/internal/testing/golden"
)

// metricRows returns the table rows of docs/reference/metrics.md, generated from the collectors.
func metricRows(t *testing.T) []string {
	t.Helper()
	descs := make(chan *prometheus.Desc, 1024)
	for _, c := range []prometheus.Collector{newCollector(nil, nil, nil, nil, guestService{}, nil, nil, nil), nodeCollector{}.withDescs(), newIngressCollector(nil), newBackupCollector(nil), newJobCollector(nil), ledger.New(ledger.Config{})} {
		c.Describe(descs)
	}
	twinMetric(nil).Describe(descs)
	close(descs)
	parts := regexp.MustCompile(`fqName: "(\w+)", help: "(.*?)"(?:, unit: "\w*")?, constLabels: {}, variableLabels: \{?\[?([\w ,]*)`)
	var rows []string
	for d := range descs {
		m := parts.FindStringSubmatch(d.String())
		if m == nil {
			t.Fatalf("cannot parse the metric description %s", d)
		}
		name := m[1]
		if m[3] != "" {
			name += "{" + strings.Join(strings.FieldsFunc(m[3], func(r rune) bool { return r == ' ' || r == ',' }), ",") + "}"
		}
		rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", name, m[2]))
	}
	slices.Sort(rows)
	return rows
}

func TestMetricsAreDocumented(t *testing.T) {
	const path, head = "../../docs/reference/metrics.md", "| metric | meaning |\n|---|---|\n"
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, ok := strings.Cut(string(b), head)
	if !ok {
		t.Fatalf("%s has no table that begins with\n%s", path, head)
	}
	_, after, _ := strings.Cut(rest, "\n\n")
	golden.Check(t, path, before+head+strings.Join(metricRows(t), "")+"\n"+after)
}

// docs/reference/metrics.md lists exactly the metrics that a running node serves.
func TestMetricsAreServed(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	served := p.metrics()
	for name, want := range map[string]float64{
		"formd_state_log_writable": 1, "formd_draining": 0, "formd_cpus_offered": 4, "formd_memory_free_bytes": 4 << 30,
		"formd_replicas_wanted": 0, "formd_takeovers_total": 0, `formd_vm_ends_total{cause="signal"}`: 0, "formd_history_dropped_total": 0,
		fmt.Sprintf("formd_build_info{version=%q}", versionText()): 1,
	} {
		if got, ok := served[name]; !ok || got != want {
			t.Errorf("%s is %v (served: %v), want %v", name, got, ok, want)
		}
	}
	rows := strings.Join(metricRows(t), "")
	for name := range served {
		if name, _, _ = strings.Cut(name, "{"); strings.HasPrefix(name, "formd_") && !strings.Contains(rows, "`"+name+"`") && !strings.Contains(rows, "`"+name+"{") {
			t.Errorf("the metric %s is served but not documented", name)
		}
	}
}
