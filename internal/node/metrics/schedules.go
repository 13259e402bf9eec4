package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/formthefog/formation/internal/node/jobs/runner"
	"github.com/formthefog/formation/internal/protocol/api"
)

// backupCollector counts the replicas of this node by the state of their scheduled backups.
type backupCollector struct {
	statuses func(instance string) []api.BackupStatus
	metricDescs
}

func newBackupCollector(statuses func(string) []api.BackupStatus) *backupCollector {
	return &backupCollector{statuses, newMetricDescs("formd_backups_", map[string]metricHelp{
		"scheduled": {"Replicas on this node that have a schedule of backups.", nil},
		"failing":   {"Replicas on this node whose last attempt at a scheduled backup has failed.", nil},
		"overdue":   {"Replicas on this node whose backup is late by half its interval, and by at least 15 minutes.", nil},
	})}
}

// Collect implements prometheus.Collector.
func (c *backupCollector) Collect(ch chan<- prometheus.Metric) {
	list, failing, overdue := c.statuses(""), 0.0, 0.0
	for _, s := range list {
		if s.Failure != "" {
			failing++
		}
		if s.Overdue {
			overdue++
		}
	}
	gauge := c.sender(ch, prometheus.GaugeValue)
	gauge("scheduled", float64(len(list)))
	gauge("failing", failing)
	gauge("overdue", overdue)
}

// jobCollector counts the scheduled jobs that this node leads.
type jobCollector struct {
	stats func() runner.Stats
	metricDescs
}

func newJobCollector(stats func() runner.Stats) *jobCollector {
	return &jobCollector{stats, newMetricDescs("formd_jobs_", map[string]metricHelp{
		"scheduled":         {"Scheduled jobs whose runs this node starts.", nil},
		"failing":           {"Jobs of this node whose last run has failed, or follows missed ones.", nil},
		"late":              {"Jobs of this node that have been due for 5 minutes or more, and cannot start.", nil},
		"failed_runs_total": {"Runs that have failed, have timed out, were interrupted or were lost.", nil},
		"missed_runs_total": {"Due times that have had no run.", nil},
	})}
}

// Collect implements prometheus.Collector.
func (c *jobCollector) Collect(ch chan<- prometheus.Metric) {
	s, gauge, counter := c.stats(), c.sender(ch, prometheus.GaugeValue), c.sender(ch, prometheus.CounterValue)
	gauge("scheduled", float64(s.Jobs))
	gauge("failing", float64(s.Failing))
	gauge("late", float64(s.Late))
	counter("failed_runs_total", float64(s.FailedRuns))
	counter("missed_runs_total", float64(s.MissedRuns))
}
