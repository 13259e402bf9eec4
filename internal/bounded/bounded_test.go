package bounded

import (
	"io"
	"testing"
)

func TestEachWriterKeepsItsPart(t *testing.T) {
	head, tail, buffer := Head{Max: 4}, Tail{Max: 4}, Buffer{Max: 5}
	for _, step := range []struct {
		write, head, tail, buffer string
		fits                      bool
	}{
		{"abc", "abc", "abc", "abc", true},
		{"de", "abcd", "bcde", "abcde", true},
		{"f", "abcd", "cdef", "abcde", false},
		{"ghijk", "abcd", "hijk", "abcde", false},
	} {
		_, err := io.WriteString(io.MultiWriter(&head, &tail, &buffer), step.write)
		if string(head.Bytes) != step.head || tail.String() != step.tail || string(buffer.Bytes) != step.buffer || (err == nil) != step.fits {
			t.Errorf("got %s, %s, %s, %v; want %+v", head.Bytes, &tail, buffer.Bytes, err, step)
		}
	}
}
