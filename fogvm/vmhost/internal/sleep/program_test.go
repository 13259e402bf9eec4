package sleep

import (
	"errors"
	"testing"

	"github.com/prometheus/procfs"
)

func TestAProgramRunsOnWithFewerPages(t *testing.T) {
	program, unread := FindProgram()
	self, err := procfs.Self()
	if err := errors.Join(unread, err); err != nil {
		t.Fatal(err)
	} else if len(program) == 0 {
		t.Skip("the loader has moved this program")
	}
	for range 2 { // the second round runs on pages that have come back
		before, unread := self.Stat()
		failure := program.Unmap()
		after, err := self.Stat()
		if err := errors.Join(unread, failure, err); err != nil || after.MinFlt+after.MajFlt == before.MinFlt+before.MajFlt {
			t.Fatalf("no page had to come back: %v", err)
		}
	}
}
