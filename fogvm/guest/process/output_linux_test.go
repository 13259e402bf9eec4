package process

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"
)

func TestLastOutputIsCopiedHoweverLateTheCopyRuns(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close() // like a child that outlives the program
	_, err = w.WriteString("last words")
	if err := errors.Join(err, r.SetReadDeadline(time.Unix(1, 0))); err != nil {
		t.Fatal(err)
	}
	if got := CopyOutput(io.Discard, r, 0)(); got != "last words" {
		t.Errorf("the output is %q", got)
	}
}
