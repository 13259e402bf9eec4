package reconcile

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/formthefog/formation/crdt/stmt"
)

// writeMessage writes r as CBOR, after its length in four bytes.
func writeMessage(w io.Writer, r any) error {
	b, err := stmt.Marshal(r)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	return err
}

func readMessage(r io.Reader, limit int, into any) error {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > uint32(limit) {
		return fmt.Errorf("message of %d bytes; want 1 to %d", n, limit)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	return stmt.Unmarshal(b, into)
}
