package main

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestJobsOfServicesThatShareAVM(t *testing.T) {
	h := newComposeHome(t)
	const service = ": {image: app:1, volumes: [vv:/data], x-formation: {jobs: {report: {schedule: '@daily', command: ./report}}}}"
	h.setServices("api"+service, "worker"+service)
	h.expect("up -d", 0, "api created, worker created")
	for _, step := range []struct {
		command    string
		code       int
		says, jobs string
	}{
		{"add shop-worker mine @daily id", 0, "shop-worker runs the job worker-mine", "api-report worker-mine worker-report"},
		{"add shop-worker worker-mine @hourly id", 0, "has the job worker-mine", "api-report worker-mine worker-report"},
		{"add shop-api mine @daily id", 0, "has the job api-mine", "api-mine api-report worker-mine worker-report"},
		{"rm shop-worker mine", 0, "removed the job worker-mine", "api-mine api-report worker-report"},
		{"add shop-worker report @daily id", api.ExitUsage, "worker-report belongs to the Formfile or compose file", "api-mine api-report worker-report"},
		{"pause shop-worker", 0, "share the VM of shop-worker: api-mine, api-report\n", "api-mine api-report worker-report"},
		{"resume shop-api", 0, "share the VM of shop-api: worker-report\n", "api-mine api-report worker-report"},
	} {
		code, out, said := h.form(strings.Fields("jobs " + step.command)...)
		jobs := strings.Join(slices.Sorted(maps.Keys(h.service("api").Jobs)), " ")
		if code != step.code || !strings.Contains(out+said, step.says) || jobs != step.jobs {
			t.Errorf("form jobs %s: exit %d, jobs %q:\n%s%s", step.command, code, jobs, out, said)
		}
	}
}

func TestAJobsWholeCommandInQuotesRunsInAShell(t *testing.T) {
	h := newComposeHome(t)
	h.setServices(dbService)
	h.expect("up -d", 0, "db created")
	for _, c := range []struct{ args, want []string }{
		{[]string{"echo hi > /x"}, []string{"/bin/sh", "-c", "echo hi > /x"}},
		{[]string{"date>/x"}, []string{"/bin/sh", "-c", "date>/x"}},
		{[]string{"./report"}, []string{"./report"}},
		{[]string{"echo", "hi > /x"}, []string{"echo", "hi > /x"}},
	} {
		code, _, said := h.form(append([]string{"jobs", "add", "shop-db", "j", "@daily", "--"}, c.args...)...)
		if got := h.plainSpec(h.service("db").ID).Jobs["j"].Command; code != 0 || !slices.Equal(got, c.want) {
			t.Errorf("%q: exit %d, command %q: %s", c.args, code, got, said)
		}
	}
}
