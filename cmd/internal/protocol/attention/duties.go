package attention

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

// OfBackups judges what an instance's nodes report about its scheduled backups.
func OfBackups(i api.Instance, list []api.BackupStatus) (found []Finding) {
	for _, s := range list {
		name := ReplicaName(i, s.Slot)
		add := func(severity Severity, kind, text string) {
			f := OfApp(severity, kind, i, text)
			f.About = strconv.Itoa(s.Slot)
			found = append(found, f)
		}
		switch {
		case s.Overdue:
			add(Warning, BackupOverdue, fmt.Sprintf("the backup of %s is overdue: %s", name, cmp.Or(s.Trouble, s.Failure, s.Waits, "the next one has not finished")))
		case s.Failure != "":
			add(Warning, BackupFailed, fmt.Sprintf("the backup of %s has failed: %s", name, s.Failure))
		case s.Waits != "":
			add(Notice, BackupWaits, fmt.Sprintf("the backups of %s wait: %s", name, s.Waits))
		}
		if s.Damaged > 0 {
			add(Warning, BackupDamaged, name+" has "+phrase.Count(s.Damaged, "damaged backup"))
		}
		found = append(found, ofBackupDisk(i, s)...)
	}
	return found
}

// OfJobs judges what an instance's nodes report about its jobs.
func OfJobs(i api.Instance, list []api.JobStatus) (found []Finding) {
	for _, j := range list {
		if j.Problem != "" {
			f := OfApp(Warning, JobFailed, i, fmt.Sprintf("the job %s of %s %s", j.Name, i.Name, j.Problem))
			f.About = j.Name
			found = append(found, f)
		}
	}
	return found
}
