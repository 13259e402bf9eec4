package logs

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// FilterService returns a line of a VM's log as the service that i names has written it. ok is
// false for a line of another service. Lines of the VM, and of the time before it was shared, count
// for the service that the instance is named after.
func FilterService(i api.Instance, l api.LogLine) (_ api.LogLine, ok bool) {
	if i.Service == "" {
		return l, true
	}
	if l.Text, ok = strings.CutPrefix(l.Text, guestwire.LogPrefix(i.Service)); ok {
		return l, true
	}
	return l, i.Name == i.RunsIn && !slices.ContainsFunc(appinfo.ServicesOf(i), func(s names.Service) bool { return strings.HasPrefix(l.Text, guestwire.LogPrefix(s.Name)) })
}

func keepServiceLines(i api.Instance, past []pastLog) (kept []pastLog) {
	for _, p := range past {
		own := pastLog{logSource: p.logSource}
		for _, l := range p.lines {
			if l, ok := FilterService(i, l); ok {
				own.lines = append(own.lines, l)
			}
		}
		kept = append(kept, own)
	}
	return kept
}
