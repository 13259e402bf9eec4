package reconcile

import (
	"io"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/framing"
)

// writeMessage writes r as CBOR, after its length in four bytes.
func writeMessage(w io.Writer, r any) error {
	return framing.Write(w, max(maxSecretAnswer, maxSecretRequest, maxHostKeyMessage, maxLeaseFrame), stmt.Marshal, r)
}

func readMessage(r io.Reader, limit int, into any) error {
	return framing.Read(r, limit, stmt.Unmarshal, into)
}
