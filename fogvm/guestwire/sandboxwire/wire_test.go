package sandboxwire

import (
	"bytes"
	"cmp"
	"io"
	"testing"
	"testing/iotest"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestBodyIsCompleteOnlyWithItsEnd(t *testing.T) {
	data := bytes.Repeat([]byte("abc"), guestwire.MaxFrame)
	var stream bytes.Buffer
	if err := cmp.Or(SendData(&stream, guestwire.FrameStdin, bytes.NewReader(data)), guestwire.WriteFrame(&stream, guestwire.FrameEOF, nil)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(&Body{Stream: bytes.NewReader(stream.Bytes()[:stream.Len()-5])}); err != io.ErrUnexpectedEOF {
		t.Errorf("a body without its end gives %v", err)
	}
	if err := iotest.TestReader(&Body{Stream: &stream}, data); err != nil {
		t.Error(err)
	}
}

// FuzzAnswer checks that a call succeeds only with its last event.
func FuzzAnswer(f *testing.F) {
	f.Fuzz(func(t *testing.T, data []byte) {
		if body, _ := io.ReadAll(&Body{Stream: bytes.NewReader(data)}); len(body) > len(data) {
			t.Error("a body is longer than its stream")
		}
		stream := bytes.NewReader(data)
		if readEvents(stream, nil) == nil && readEvents(bytes.NewReader(data[:len(data)-stream.Len()-1]), nil) == nil {
			t.Error("a truncated answer counts as complete")
		}
	})
}
