package overview

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
)

func TestConcernsAboutJobsAndBackups(t *testing.T) {
	duties := adviser{}.advise(slices.Concat(
		attention.OfBackups(healthyApp(), []api.BackupStatus{{}, {Waits: "it is starting"}, {Failure: "no space", Damaged: 2}, {Overdue: true, Failure: "no space"}}),
		attention.OfJobs(healthyApp(), []api.JobStatus{{}, {Name: "tidy", Problem: "has failed with exit code 7"}}),
		[]attention.Finding{attention.OfApp(Notice, jobsUnknown, healthyApp(), "n1 does not answer")},
	))
	const want = `critical failed
warning backup-failed; backups ls web
warning backup-damaged; backups ls web
warning backup-overdue; backups ls web
warning job-failed; jobs web
notice no-copies
notice backup-waits; backups ls web
notice jobs-unknown; jobs web`
	if got := summary(WithDuties([]Concern{{Severity: Critical, Kind: "failed"}, {Severity: Notice, Kind: "no-copies"}}, duties)); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
