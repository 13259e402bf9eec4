package guest

import (
	"time"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// feedOffer writes the client's offer to the command. It returns false if the command ends without
// reading from it.
func (s *execSession) feedOffer(input *guestwire.StdinQueue, out *guestwire.FrameWriter) bool {
	offer := input.AwaitChunk()
	if offer == nil {
		return true
	}
	if _, err := s.stdin.Write(offer); err != nil {
		return false
	}
	// The kernel does not tell a writer that its pipe was read, unless the pipe was full.
	for pause := time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		unread, err := countUnread(s.stdin)
		if err != nil { // the session is closed
			return false
		}
		if unread < len(offer) {
			return out.SendTaken(input.ReleaseChunk(offer)) == nil
		}
		time.Sleep(pause)
	}
}
