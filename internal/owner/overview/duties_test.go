package overview

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/internal/protocol/api"
)

func TestConcernsAboutJobsAndBackups(t *testing.T) {
	in := &inspector{}
	in.checkBackups(healthyApp(), []api.BackupStatus{{}, {Waits: "it is starting"}, {Failure: "no space", Damaged: 2}, {Overdue: true, Failure: "no space"}})
	in.checkJobs(healthyApp(), []api.JobStatus{{}, {Job: api.Job{Name: "tidy"}, Problem: "has failed with exit code 7"}}, nil)
	in.checkJobs(healthyApp(), nil, errors.New("n1 does not answer"))
	const want = `critical failed
warning backup-failed; backups ls web
warning backup-damaged; backups ls web
warning backup-overdue; backups ls web
warning job-failed; jobs web
notice no-copies
notice backup-waits; backups ls web
notice jobs-unknown; jobs web`
	if got := summary(WithDuties([]Concern{{Severity: Critical, Kind: "failed"}, {Severity: Notice, Kind: "no-copies"}}, in.found)); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
