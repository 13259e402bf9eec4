package jobs

import (
	"strings"
	"time"

	"github.com/formthefog/formation/store/run"
)

// Define returns the job that a user has typed, and checks it. A limit of 0 means the default.
func Define(name, cron, zone string, command []string, limit time.Duration) (run.Job, error) {
	j := run.Job{Name: name, Cron: strings.Join(strings.Fields(cron), " "), Zone: zone, Command: ParseCommand(command), Timeout: int(limit / time.Second)}
	return j, Check(j)
}
