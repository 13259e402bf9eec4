package embedded

import (
	"time"

	"golang.zx2c4.com/wireguard/tun"
)

// Deprecated: Use [DestinationFilter].
type Only = DestinationFilter

// Deprecated: Use [ReplyFilter].
type Answers = ReplyFilter

// Deprecated: Use [NewReplyFilter].
func NewAnswers(d tun.Device, now func() time.Duration) *ReplyFilter { return NewReplyFilter(d, now) }

// Deprecated: Use [ReplyTimeout].
const AnswerWithin = ReplyTimeout
