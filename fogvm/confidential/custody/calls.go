package custody

import (
	"io"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/framing"
)

// Call is one message from a node to its confidential guest. The guest handles the fields that are set, in
// this order, and stops at the first error. A Call without fields only asks for the State.
type Call struct {
	Start       *Start       `cbor:"start,omitempty"` // repeating it does nothing
	News        *News        `cbor:"news,omitempty"`
	Endorsement *Endorsement `cbor:"endorsement,omitempty"` // with a Report only in a simulation
	Answer      *Answer      `cbor:"answer,omitempty"`
	Request     *Request     `cbor:"request,omitempty"`
}

// Start tells a guest what it was launched for.
type Start struct {
	Network Network `cbor:"network"`
	Launch  Launch  `cbor:"launch"`
	Roots   Roots   `cbor:"roots,omitempty"` // a replica's pack and base
	// Previous chooses the fallback where it has the same Launch as the release. They may still differ in secrets.
	Previous bool `cbor:"previous,omitempty"`
}

// Reply is a guest's response to a Call. Nothing in it is secret.
type Reply struct {
	Error  string  `cbor:"error,omitempty"`
	State  State   `cbor:"state"`
	Answer *Answer `cbor:"answer,omitempty"` // to Call.Request
}

// State is what a node must know to help its guest along.
type State struct {
	// Evidence is nil before Start. Its Node is zero until a Call has brought an Endorsement. Its Report comes
	// from the hardware at Start, but in a simulation with the Endorsement.
	Evidence *Evidence `cbor:"evidence,omitempty"`
	// Keys has, for each instance whose key the guest has, the nodes or the owner that have answered.
	Keys map[string][]stmt.Key `cbor:"keys,omitempty"`
	// Unlocked is true once a replica has all the answers that it needs.
	Unlocked bool `cbor:"unlocked,omitempty"`
	// Marks are those that a replica has signed in this boot.
	Marks [][]byte `cbor:"marks,omitempty"`
}

// MaxMessage is the size limit of WriteMessage and ReadMessage, in bytes.
const MaxMessage = 16 << 20

// WriteMessage writes a value as canonical CBOR, after its length in four big-endian bytes.
func WriteMessage(w io.Writer, v any) error {
	return framing.Write(w, MaxMessage, stmt.Marshal, v)
}

// ReadMessage reads what WriteMessage wrote, if it has at most limit bytes. It allocates only for bytes that arrive.
func ReadMessage(r io.Reader, limit int, v any) error {
	return framing.Read(r, limit, stmt.Unmarshal, v)
}
