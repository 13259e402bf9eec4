package compose

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/schedule"
	"github.com/formthefog/formation/store/run"
)

// translateJobs reads x-formation.jobs, which maps names to jobs.
func (t *translator) translateJobs(s *Service, value any) {
	const example = `for example: jobs: {clean-up: {schedule: "30 2 * * *", zone: Europe/Berlin, timeout: 1h, command: ./clean-up}}`
	all, ok := value.(map[string]any)
	if !ok && value != nil {
		t.addFinding(Refusal, s.key(extension, "jobs"), "must be a mapping; %s", example)
	}
	for _, name := range sortedKeys(all) {
		at := s.key(extension, "jobs", name)
		var written struct {
			Schedule, Zone, Timeout string
			Command                 json.RawMessage
		}
		text, err := json.Marshal(all[name])
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		job, line := run.Job{Name: name}, ""
		if err != nil || decoder.Decode(&written) != nil || json.Unmarshal(written.Command, &line) != nil && json.Unmarshal(written.Command, &job.Command) != nil {
			t.addFinding(Refusal, at, "takes schedule and command, and optionally zone and timeout, all as text; %s", example)
			continue
		}
		job.Cron, job.Zone = strings.Join(strings.Fields(written.Schedule), " "), written.Zone
		if line != "" {
			job.Command = []string{"/bin/sh", "-c", line}
		}
		limit, err := time.ParseDuration(written.Timeout)
		if job.Timeout = int(limit / time.Second); written.Timeout != "" && (err != nil || job.Timeout < 1) {
			t.addFinding(Refusal, at.with("timeout"), "use a duration from 1s to 168h, such as 30m")
		}
		if _, err := schedule.Parse(job.Cron, job.Zone); err != nil {
			t.addFinding(Refusal, at.with("schedule"), "%v", err)
			continue
		}
		if t.sources.anyScalar(at.with("command"), func(text string) bool { return strings.Contains(strings.ReplaceAll(text, "$$", ""), "$") }) {
			t.addFinding(Refusal, at.with("command"),
				"a job's command is part of the pack, so it takes no value from your machine; set the variable in environment, and write $$NAME here")
		}
		if s.Job {
			t.addFinding(Refusal, at, "another service waits for this one to complete, so it would not be there to run the job")
		}
		s.settings.Jobs = append(s.settings.Jobs, job)
	}
	t.checkSettings(s.key(extension, "jobs"), run.Settings{Jobs: s.settings.Jobs})
}
