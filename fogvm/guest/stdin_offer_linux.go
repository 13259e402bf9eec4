package guest

import (
	"time"

	"golang.org/x/sys/unix"
)

// feedOffer writes the client's offer to the command. It returns false if the command ends without
// reading from it.
func (s *execSession) feedOffer(input *stdinQueue, out *frameWriter) bool {
	offer, ended := input.nextChunk()
	for offer == nil && !ended {
		<-input.more
		offer, ended = input.nextChunk()
	}
	if offer == nil {
		return true
	}
	if _, err := s.stdin.Write(offer); err != nil {
		return false
	}
	// The kernel does not tell a writer that its pipe was read, unless the pipe was full.
	for pause := time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		unread := 0
		err := withDescriptor(s.stdin, func(fd int) (err error) {
			unread, err = unix.IoctlGetInt(fd, unix.TIOCINQ)
			return err
		})
		if err != nil { // the session is closed
			return false
		}
		if unread < len(offer) {
			input.releaseChunk(offer)
			return out.write(FrameTaken, encodeTaken(stdinCost(len(offer)))) == nil
		}
		time.Sleep(pause)
	}
}
