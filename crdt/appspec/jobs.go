package appspec

import (
	"maps"
	"reflect"

	"github.com/formthefog/formation/crdt/stmt"
)

// Job is a command that runs on a schedule, once per instance.
type Job struct {
	Cron    string   `cbor:"cron"`
	Zone    string   `cbor:"zone,omitempty"` // "" means UTC
	Command []string `cbor:"cmd"`
	Seconds uint64   `cbor:"timeout,omitempty"` // the time limit of a run; 0 means the default
	Service string   `cbor:"service,omitempty"` // the compose service, if several share the VM
	// FromPack means that a ship has set the job, and that the next ship replaces it.
	FromPack bool `cbor:"pack,omitempty"`
	// Added is the generation that set Cron and Zone. It tells a job from an equal one that was removed.
	Added uint64 `cbor:"added,omitempty"`
}

func isValidJob(name string, j Job) bool {
	return stmt.IsLabel(name) && j.Cron != "" && IsValidWord(j.Zone) && IsValidWord(j.Service) &&
		len(j.Command) > 0 && j.Command[0] != "" && j.Seconds < 1<<32
}

// Equal reports whether two jobs are the same in every field.
func (j Job) Equal(o Job) bool { return reflect.DeepEqual(j, o) }

// selectJobs returns a new map with the jobs that a pack has set, or with the others.
func selectJobs(all map[string]Job, fromPack bool) map[string]Job {
	out := map[string]Job{}
	maps.Copy(out, all)
	maps.DeleteFunc(out, func(_ string, j Job) bool { return j.FromPack != fromPack })
	return out
}

// keepJobs records the jobs of the previous release's pack, if the next release has others. It also records
// the owner's jobs that a job of the next pack replaces.
func (f *Fallback) keepJobs(previous, next map[string]Job) {
	was := map[string]Job{}
	maps.Copy(was, previous)
	maps.DeleteFunc(was, func(name string, j Job) bool { return !j.FromPack && !next[name].FromPack })
	if !maps.EqualFunc(was, selectJobs(next, true), Job.Equal) {
		f.Jobs, f.OtherJobs = was, true
	}
}

// previousJobs returns the jobs of the previous release. The jobs that no pack has set belong to both.
func (f *Fallback) previousJobs(now map[string]Job) map[string]Job {
	if !f.OtherJobs {
		return now
	}
	out := map[string]Job{}
	maps.Copy(out, f.Jobs)
	maps.DeleteFunc(out, func(name string, j Job) bool { return !isValidJob(name, j) })
	maps.Copy(out, selectJobs(now, false))
	return out
}
