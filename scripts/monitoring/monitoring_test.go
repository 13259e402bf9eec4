// Package monitoring checks that the example alerts and dashboard use formd's real metrics, and
// that each alert has a test incident.
package monitoring

import (
	"encoding/json"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// docs/reference/metrics.md lists every metric that formd serves.
func TestUsedMetricsExist(t *testing.T) {
	documented := map[string]bool{}
	for _, m := range regexp.MustCompile("(?m)^\\| `(formd_\\w+)").FindAllStringSubmatch(read(t, "../../docs/reference/metrics.md"), -1) {
		documented[m[1]] = true
	}
	for _, path := range []string{"alerts.yaml", "incidents.yaml", "grafana.json"} {
		names := regexp.MustCompile(`\bformd_\w+`).FindAllString(read(t, path), -1)
		if len(names) == 0 {
			t.Errorf("%s uses no formd metric", path)
		}
		for _, name := range names {
			if !documented[name] {
				t.Errorf("%s: the metric %s is not in docs/reference/metrics.md", path, name)
			}
		}
	}
	if !json.Valid([]byte(read(t, "grafana.json"))) {
		t.Error("grafana.json is not valid JSON")
	}
}

func TestEveryAlertHasAnIncidentAndIsDocumented(t *testing.T) {
	incidents, page := read(t, "incidents.yaml"), read(t, "../../docs/how-to/monitor-nodes.md")
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(read(t, "alerts.yaml"), -1)
	if len(alerts) == 0 {
		t.Fatal("alerts.yaml defines no alerts")
	}
	for _, m := range alerts {
		if !strings.Contains(incidents, `ALERTS{alertname="`+m[1]+`",alertstate="firing"}'`) {
			t.Errorf("incidents.yaml has no incident that raises %s", m[1])
		}
		if !strings.Contains(page, "| `"+m[1]+"` |") {
			t.Errorf("docs/how-to/monitor-nodes.md has no row for %s", m[1])
		}
	}
}

// Prometheus accepts the rules. Each incident fires its alert, and a healthy day fires none.
func TestRules(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("promtool is not installed: scripts/setup.sh test")
	}
	for _, args := range [][]string{{"check", "rules", "alerts.yaml"}, {"test", "rules", "incidents.yaml"}} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
