package compose

import (
	"testing"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/run"
)

func TestSystemSettingsReachThePack(t *testing.T) {
	for text, want := range map[string]struct {
		settings run.Settings
		finding  string
	}{
		"stop_grace_period: 5m":     {run.Settings{StopTimeout: 300}, ""},
		"stop_grace_period: 1500ms": {run.Settings{StopTimeout: 2}, ""},
		"stop_grace_period: 0s":     {run.Settings{StopTimeout: 1}, ""},
		"stop_grace_period: 3h":     {run.Settings{StopTimeout: 3600}, "compose.yaml:4: warning: …the limit is 1h"},
		`extra_hosts: ["old:10.1.2.3", "a.example=[::1]", "old=10.1.2.2"]`: {
			run.Settings{Hosts: []run.Host{{Name: "a.example", Address: "::1"}, {Name: "old", Address: "10.1.2.2"}, {Name: "old", Address: "10.1.2.3"}}}, ""},
		"extra_hosts: {host.docker.internal: host-gateway}": {run.Settings{}, "compose.yaml:4: warning: …host.docker.internal is ignored"},
		"sysctls: {net.core.somaxconn: 1024, kernel.sem: 1 2 3 4}": {
			run.Settings{Sysctls: []run.Sysctl{{Name: "kernel.sem", Value: "1 2 3 4"}, {Name: "net.core.somaxconn", Value: "1024"}}}, ""},
	} {
		t.Run(text, func(t *testing.T) {
			p := loadProject(t, "services:\n  web:\n    image: web\n    "+text+"\n", nil)
			if want.finding == "" {
				expectFindings(t, p.Findings)
			} else {
				expectFindings(t, p.Findings, want.finding)
			}
			r, err := p.Services[0].NewRelease(&image.Image{})
			check(t, err)
			expectEqual(t, "settings", run.Settings{StopTimeout: r.Run.StopTimeout, Hosts: r.Run.Hosts, Sysctls: r.Run.Sysctls}, want.settings)
		})
	}
}

func TestBadSystemSettingsAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"stop_grace_period: -1s":       "negative",
		"extra_hosts: [old:elsewhere]": "not an IP address",
		`extra_hosts: ["a b:1.2.3.4"]`: "not a host name",
		"sysctls: {net/../../x: 1}":    "not the name of a kernel parameter",
		"sysctls: [vm.swappiness=]":    "needs a value",
	} {
		p := loadProject(t, "services:\n  web:\n    image: web\n    "+text+"\n", nil)
		expectFindings(t, p.Findings, "compose.yaml:4: error: …"+want)
	}
}
