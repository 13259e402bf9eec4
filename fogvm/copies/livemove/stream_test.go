package livemove

import (
	"bytes"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// buffer is a connection that returns what was written to it.
type buffer struct{ bytes.Buffer }

func (*buffer) Close() error { return nil }

func TestMemoryAndMessagesCrossARelay(t *testing.T) {
	first, second := NewStream(new(buffer), 0), NewStream(new(buffer), 0)
	memory := strings.Repeat("page", maxFrame)
	var got bytes.Buffer
	var message string
	err := errors.Join(first.SendMemory(strings.NewReader(memory)), first.EndMemory(), first.Send("next"),
		first.RelayMemory(second), second.ReceiveMemory(&got), first.Receive(&message))
	if err != nil || got.String() != memory || message != "next" {
		t.Errorf("%d of %d bytes and %q have arrived: %v", got.Len(), len(memory), message, err)
	}
}

func TestFailureArrivesInPlaceOfMemory(t *testing.T) {
	s := NewStream(new(buffer), 0)
	s.Fail(Impossible.Because("too\x1bfast"))
	if err := s.ReceiveMemory(io.Discard); KindOf(err) != Impossible || err.Error() != "too fast" {
		t.Errorf("got %q of kind %q", err, KindOf(err))
	}
}

func TestMemoryWithoutItsEndIsAnError(t *testing.T) {
	s := NewStream(new(buffer), 0)
	if err := errors.Join(s.SendMemory(strings.NewReader("page")), s.ReceiveMemory(io.Discard)); !errors.Is(err, ErrBroken) {
		t.Errorf("got %v", err)
	}
}

func TestSilenceBreaksTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, _ := net.Pipe()
		if err := NewStream(ours, time.Minute).Receive(nil); !errors.Is(err, ErrBroken) || !strings.Contains(err.Error(), "silence") {
			t.Errorf("got %v", err)
		}
	})
}

func FuzzStream(f *testing.F) {
	f.Add([]byte("d\x00\x00\x01xd\x00\x00\x00m\x00\x00\x02{}"))
	f.Add([]byte("d\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, data []byte) {
		s := NewStream(&buffer{*bytes.NewBuffer(data)}, 0)
		var memory bytes.Buffer
		err := s.ReceiveMemory(&memory)
		if err == nil {
			err = s.Receive(new(Frozen))
		}
		if told, ok := errors.AsType[*Error](err); memory.Len() > len(data) || ok && len(told.Text) > maxText {
			t.Errorf("%d bytes of memory from %d: %v", memory.Len(), len(data), err)
		}
	})
}
