package metrics

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/formthefog/formation/cmd/internal/node/report/usage/ledger"
	"github.com/formthefog/formation/internal/testing/golden"
)

// metricRows returns the table rows of docs/reference/metrics.md, generated from the collectors.
func metricRows(t *testing.T) []string {
	t.Helper()
	descs := make(chan *prometheus.Desc, 1024)
	for _, c := range append(newCollectors(Config{}), newIngressCollector(nil), ledger.New(ledger.Config{})) {
		c.Describe(descs)
	}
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
	const path, head = "../../../../../docs/reference/metrics.md", "| metric | meaning |\n|---|---|\n"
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
