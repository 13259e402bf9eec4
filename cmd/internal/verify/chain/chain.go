// Package chain is the signed statements that lead from an instance's owner to the nodes that run
// it, as one file, and the check of that file. It needs no network and no key.
//
// Guarantees: Check believes nothing in a chain without a signature. A chain in which any statement or
// root was changed fails.
//
// Not guaranteed: that a chain is complete or recent. Its maker can leave out later statements,
// such as a deletion.
package chain

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Path is where a site has its chain.
const Path = "/.well-known/formation-chain"

// Limits of a chain. They leave room for 64 replicas and a long history of changes.
const (
	MaxBytes      = 16 << 20
	maxStatements = 4096
)

// Magic starts every chain. The version and a line end follow it.
const Magic = "formation/chain/"

const header = Magic + "1\n"

// Chain is what a stranger needs to check one instance.
type Chain struct {
	// Name, Root and Settings give the network's ID, which every statement contains.
	Name     string        `cbor:"name"`
	Root     stmt.Key      `cbor:"root"`
	Settings stmt.Settings `cbor:"settings"`
	Instance string        `cbor:"instance"`
	// Statements are in dependency order.
	Statements [][]byte `cbor:"statements"`
	// Roots are those of the pack and its base, or none.
	Roots []store.SignedRoot `cbor:"roots,omitempty"`
}

// Network returns the network's ID.
func (c *Chain) Network() stmt.NetworkID { return c.Settings.NetworkID(c.Name, c.Root) }

// Encode returns the content of a chain's file.
func (c *Chain) Encode() ([]byte, error) {
	body, err := cbor.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode the chain: %w", err)
	}
	if len(header)+len(body) > MaxBytes || len(c.Statements) > maxStatements {
		return nil, fmt.Errorf("the chain has %d statements and %d bytes; the limits are %d and %d", len(c.Statements), len(body), maxStatements, MaxBytes)
	}
	return append([]byte(header), body...), nil
}

// Errors of Decode.
var (
	ErrNoChain = errors.New("not a chain")
	ErrNewer   = errors.New("a chain of a later version")
	ErrDamaged = errors.New("a damaged chain")
)

// Decode reads the content of a chain's file. It checks no signature.
func Decode(data []byte) (*Chain, error) {
	body, ok := bytes.CutPrefix(data, []byte(header))
	switch {
	case !bytes.HasPrefix(data, []byte(Magic)):
		return nil, ErrNoChain
	case !ok:
		return nil, ErrNewer
	case len(data) > MaxBytes:
		return nil, fmt.Errorf("%w: it has more than %d bytes", ErrDamaged, MaxBytes)
	}
	// A field that this version does not know would be a part of the chain that nobody has checked.
	strict, err := cbor.DecOptions{
		DupMapKey: cbor.DupMapKeyEnforcedAPF, IndefLength: cbor.IndefLengthForbidden, MaxArrayElements: maxStatements,
		ExtraReturnErrors: cbor.ExtraDecErrorUnknownField, FieldNameMatching: cbor.FieldNameMatchingCaseSensitive,
	}.DecMode()
	if err != nil {
		return nil, err
	}
	var c Chain
	if err = strict.Unmarshal(body, &c); err == nil {
		err = c.Settings.Check()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return &c, nil
}
