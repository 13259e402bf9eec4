package copies

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// Standbys limit an app if none of them has been nearer than backlogBytes in most looks during backlogTime. An app
// that syncs lets them catch up now and then.
const (
	backlogBytes = 2 << 20
	backlogTime  = 20 * time.Second
)

// backlog notices that an app writes as fast as its standbys can follow.
type backlog struct {
	since         time.Time
	sent          uint64 // by all links, at that time
	looks, behind int
}

// look describes a backlog once in each backlogTime, and else returns "".
func (b *backlog) look(links []disklog.Link) (text string) {
	var sent uint64
	var following, behind int
	for _, l := range links {
		sent += l.SentBytes
		if l.Streaming {
			following++
			if l.BehindBytes >= backlogBytes {
				behind++
			}
		}
	}
	b.looks++
	if behind > 0 && behind == following {
		b.behind++
	}
	passed := time.Since(b.since)
	if passed < backlogTime && sent >= b.sent {
		return ""
	}
	if !b.since.IsZero() && sent > b.sent && 3*b.behind > 2*b.looks {
		text = fmt.Sprintf("this node's uplink, or the standbys' links and disks, take only %.0f Mbit/s for all its copies",
			float64(sent-b.sent)*8/1e6/passed.Seconds())
	}
	*b = backlog{since: time.Now(), sent: sent}
	return text
}
