package metrics

import (
	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/runner"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

var backupMetrics = map[string]metricHelp{
	"scheduled": {"Replicas on this node that have a schedule of backups.", nil},
	"failing":   {"Replicas on this node whose last attempt at a scheduled backup has failed.", nil},
	"overdue":   {"Replicas on this node whose backup is late by half its interval, and by at least 15 minutes.", nil},
}

// newBackupCollector counts the replicas of this node by the state of their scheduled backups.
func newBackupCollector(statuses func(instance string) []api.BackupStatus) *collector {
	return &collector{"formd_backups_", backupMetrics, func(gauge, _ sender) {
		list, failing, overdue := statuses(""), 0.0, 0.0
		for _, s := range list {
			if s.Failure != "" {
				failing++
			}
			if s.Overdue {
				overdue++
			}
		}
		gauge("scheduled", float64(len(list)))
		gauge("failing", failing)
		gauge("overdue", overdue)
	}}
}

var jobMetrics = map[string]metricHelp{
	"scheduled":         {"Scheduled jobs whose runs this node starts.", nil},
	"failing":           {"Jobs of this node whose last run has failed, or follows missed ones.", nil},
	"late":              {"Jobs of this node that have been due for 5 minutes or more, and cannot start.", nil},
	"failed_runs_total": {"Runs that have failed, have timed out, were interrupted or were lost.", nil},
	"missed_runs_total": {"Due times that have had no run.", nil},
}

// newJobCollector counts the scheduled jobs that this node leads.
func newJobCollector(stats func() runner.Stats) *collector {
	return &collector{"formd_jobs_", jobMetrics, func(gauge, count sender) {
		s := stats()
		gauge("scheduled", float64(s.Jobs))
		gauge("failing", float64(s.Failing))
		gauge("late", float64(s.Late))
		count("failed_runs_total", float64(s.FailedRuns))
		count("missed_runs_total", float64(s.MissedRuns))
	}}
}
