package main

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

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
	page, err := os.ReadFile("../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := string(page)
	for name := range served {
		if name, _, _ = strings.Cut(name, "{"); strings.HasPrefix(name, "formd_") && !strings.Contains(rows, "`"+name+"`") && !strings.Contains(rows, "`"+name+"{") {
			t.Errorf("the metric %s is served but not documented", name)
		}
	}
}
