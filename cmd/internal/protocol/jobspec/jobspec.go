// Package jobspec writes scheduled jobs into a spec. A change then restarts no VM, and an image needs no new pack.
// The running pack may therefore have older SCHEDULE lines than the spec.
package jobspec

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/schedule"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Convert returns a job as a spec has it.
func Convert(j run.Job, service string) appspec.Job {
	return appspec.Job{Cron: j.Cron, Zone: j.Zone, Command: j.Command, Seconds: uint64(j.Timeout), Service: service}
}

// Replace gives a spec exactly these jobs, and the label that a spec with jobs requires. A job whose
// schedule stays the same keeps its place in time.
func Replace(s *appspec.Spec, jobs map[string]appspec.Job) {
	before := s.Jobs
	s.Jobs, s.Labels = nil, maps.Clone(s.Labels)
	delete(s.Labels, nodelabel.Jobs)
	if len(jobs) == 0 {
		s.JobsPaused = false
		return
	}
	s.Jobs = map[string]appspec.Job{}
	for name, j := range jobs {
		j.Added = s.Generation + 1
		if was := before[name]; was.Cron == j.Cron && was.Zone == j.Zone {
			j.Added = was.Added
		}
		s.Jobs[name] = j
	}
	if s.Labels == nil {
		s.Labels = map[string]string{}
	}
	s.Labels[nodelabel.Jobs] = nodelabel.JobsRun
}

// WithPack returns the jobs of a pack, and those of present that no pack has set.
func WithPack(present map[string]appspec.Job, pack *rootnode.RunConfig) map[string]appspec.Job {
	all := map[string]appspec.Job{}
	maps.Copy(all, present)
	maps.DeleteFunc(all, func(_ string, j appspec.Job) bool { return j.FromPack })
	add := func(jobs []run.Job, service string) {
		for _, one := range jobs {
			j := Convert(one, service)
			j.FromPack = true
			if service != "" {
				one.Name = NameInService(service, one.Name)
			}
			all[one.Name] = j
		}
	}
	add(pack.Jobs, "")
	for _, service := range pack.Services {
		add(service.Run.Jobs, service.Name)
	}
	return all
}

// NameInService returns the name of a job of a service that shares its VM.
func NameInService(service, job string) string {
	return run.NameJob([]string{strings.ReplaceAll(service[:min(len(service), 20)], ".", "-")}, func(string) bool { return false }) + "-" + job
}

// WithoutJobs returns a pack's configuration without what only the spec needs.
func WithoutJobs(pack rootnode.RunConfig) rootnode.RunConfig {
	pack.Jobs, pack.Services = nil, slices.Clone(pack.Services)
	for i := range pack.Services {
		pack.Services[i].Run.Jobs = nil
	}
	return pack
}

// Check returns an error if no node would run all jobs of a spec.
func Check(s *appspec.Spec) error {
	switch {
	case len(s.Jobs) > 0 && s.IsConfidential():
		return run.ErrConfidentialJobs
	case len(s.Jobs) > run.MaxJobs:
		return fmt.Errorf("%d scheduled jobs exceed the limit of %d", len(s.Jobs), run.MaxJobs)
	}
	for _, name := range slices.Sorted(maps.Keys(s.Jobs)) {
		if _, err := schedule.Parse(s.Jobs[name].Cron, s.Jobs[name].Zone); err != nil {
			return fmt.Errorf("job %s: %w", name, err)
		}
	}
	return nil
}

// Describe returns one line for each job that differs.
func Describe(before, after map[string]appspec.Job) (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if j := after[name]; !j.Equal(before[name]) {
			lines = append(lines, fmt.Sprintf("runs the job %s at %q in %s", name, j.Cron, cmp.Or(j.Zone, "UTC")))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if _, stays := after[name]; !stays {
			lines = append(lines, "no longer has the job "+name)
		}
	}
	return lines
}

// ForgetPause makes the schedules begin anew if a change lets the jobs run again. The due times of the
// pause then get no run, even if no node had a replica and saw them pass.
func ForgetPause(before, s *appspec.Spec) {
	isPaused := func(s *appspec.Spec) bool { return s.Phase == appspec.PhaseStopped || s.Replicas == 0 || s.JobsPaused }
	if jobs := s.Jobs; len(jobs) > 0 && isPaused(before) && !isPaused(s) {
		s.Jobs = nil
		Replace(s, jobs)
	}
}
