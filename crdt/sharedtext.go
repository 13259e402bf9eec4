package crdt

import (
	"unsafe"

	"github.com/formthefog/formation/crdt/stmt"
)

// sharedText is a string that points into the statement it was decoded from. A State
// keeps its statements anyway, so a copy would store the texts of all claims twice.
// Decode it only from bytes that never change, as [stmt.Peek] requires of a statement.
type sharedText string

// UnmarshalCBOR accepts exactly the values that a string accepts. It relies on
// [stmt.Unmarshal], which passes a part of its input after checking that all is canonical.
func (t *sharedText) UnmarshalCBOR(b []byte) error {
	const (
		shortText = 0x60 // plus a length below 24
		byteText  = 0x78 // a length of one byte follows
	)
	switch {
	case len(b) > 1 && b[0] > shortText && b[0] < byteText:
		b = b[1:]
	case len(b) > 2 && b[0] == byteText:
		b = b[2:]
	default: // empty, longer than 255 bytes, or not a text
		return stmt.Unmarshal(b, (*string)(t))
	}
	*t = sharedText(unsafe.String(&b[0], len(b)))
	return nil
}
