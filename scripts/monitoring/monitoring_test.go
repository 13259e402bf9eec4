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

	"github.com/formthefog/formation/internal/testing/testtier"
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

func TestEveryAlertHasAnIncidentAndExplainsItself(t *testing.T) {
	incidents, rules := read(t, "incidents.yaml"), strings.Split(read(t, "alerts.yaml"), "- alert: ")[1:]
	if len(rules) == 0 {
		t.Fatal("alerts.yaml defines no alerts")
	}
	for _, rule := range rules {
		name, _, _ := strings.Cut(rule, "\n")
		if !strings.Contains(incidents, `ALERTS{alertname="`+name+`",alertstate="firing"}'`) {
			t.Errorf("incidents.yaml has no incident that raises %s", name)
		}
		for _, field := range []string{"severity", "summary", "action"} {
			if !strings.Contains(rule, field+": ") {
				t.Errorf("the alert %s has no %s", name, field)
			}
		}
	}
}

// Prometheus accepts the rules. Each incident fires its alert, and a healthy day fires none.
func TestRules(t *testing.T) {
	testtier.NeedSlow(t)
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("make test installs promtool, and runs this test")
	}
	for _, args := range [][]string{{"check", "rules", "alerts.yaml"}, {"test", "rules", "incidents.yaml"}} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
