package compose

import (
	"maps"
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/store/run"
)

// Two spaces before a mapping keep sharingFile from adding an image to it.

func TestJobsArriveInThePack(t *testing.T) {
	const jobs = `{a:  {schedule: "30 2 * * *", zone: Europe/Berlin, timeout: 1h, command: "dump $$URL"}, b:  {schedule: "@daily", command: [tidy, "-v"]}}`
	packs := releaseAll(t, sharingFile("web: {x-formation:  {jobs:  "+jobs+"}}"), nil, "")
	expectEqual(t, "jobs", packs["shop-web"].Run.Jobs, []run.Job{
		{Name: "a", Cron: "30 2 * * *", Zone: "Europe/Berlin", Timeout: 3600, Command: []string{"/bin/sh", "-c", "dump $URL"}},
		{Name: "b", Cron: "@daily", Command: []string{"tidy", "-v"}},
	})
}

func TestAJobInASharedVMRunsOnceInItsService(t *testing.T) {
	const job = `x-formation:  {jobs:  {tidy:  {schedule: "@daily", command: tidy}}}`
	var got []string
	for _, pack := range releaseAll(t, sharingFile("a: {volumes: [aa:/x], "+job+"}", "b: {volumes: [aa:/x], scale: 2, "+job+"}"), nil, "") {
		jobs := jobspec.WithPack(nil, &pack.Run)
		for _, name := range slices.Sorted(maps.Keys(jobs)) {
			got = append(got, name+" in "+jobs[name].Service)
		}
	}
	expectEqual(t, "jobs", got, []string{"a-tidy in a", "b-tidy in b"})
}

func TestBadJobsAreRefused(t *testing.T) {
	for jobs, want := range map[string]string{
		`[a]`:                                "must be a mapping",
		`{a:  {schedule: "@daily"}}`:         "takes schedule and command",
		`{a:  {cron: "@daily", command: a}}`: "takes schedule and command",
		`{a:  {schedule: "0 0 30 2 *", command: a}}`:         "never due",
		`{a:  {schedule: "@daily", timeout: x, command: a}}`: "from 1s",
		`{A:  {schedule: "@daily", command: a}}`:             "valid name",
		`{a:  {schedule: "@daily", command: "a ${P:-x}"}}`:   "write $$NAME",
	} {
		expectFindings(t, loadProject(t, sharingFile("web: {x-formation:  {jobs:  "+jobs+"}}"), nil).Findings, "compose.yaml…"+want)
	}
}
