// Package framing carries messages on a stream, each after its length in four big-endian bytes.
//
// Guarantees: a message is sent with one write. A reader consumes nothing beyond its message,
// allocates only for bytes that arrive, and returns io.EOF only between messages.
package framing

import (
	"encoding/binary"
	"fmt"
	"io"
)

// Write sends v, encoded by marshal, if that has at most limit bytes.
func Write(w io.Writer, limit int, marshal func(any) ([]byte, error), v any) error {
	body, err := marshal(v)
	if err != nil {
		return err
	}
	if len(body) > limit {
		return fmt.Errorf(tooLarge, len(body), limit)
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
	return err
}

// Read decodes the next message into v, if it has at most limit bytes.
func Read(r io.Reader, limit int, unmarshal func([]byte, any) error, v any) error {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	size := int64(binary.BigEndian.Uint32(head[:]))
	if size > int64(limit) {
		return fmt.Errorf(tooLarge, size, limit)
	}
	body, err := io.ReadAll(io.LimitReader(r, size))
	switch {
	case size > 0 && int64(len(body)) == size: // even if the stream failed with its last byte
		return unmarshal(body, v)
	case err != nil:
		return err
	}
	return io.ErrUnexpectedEOF
}

const tooLarge = "a message of %d bytes; at most %d are allowed"
