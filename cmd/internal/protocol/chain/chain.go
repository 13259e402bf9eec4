// Package chain is the signed statements that lead from an instance's owner to the nodes that run
// it, with their evidence, and the check of all that. It needs no network and no key.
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

	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/store"
)

// Chain is what a stranger needs to check one instance.
type Chain = chainfile.Chain[store.SignedRoot]

// maxEvidence bounds the time of a check. It allows two guests for each of 64 slots.
const maxEvidence = 128

// Errors of Decode.
var (
	ErrNoChain = errors.New("not a chain")
	ErrNewer   = errors.New("a chain of a later version")
	ErrDamaged = errors.New("a damaged chain")
)

// Decode reads the content of a chain's file. It checks no signature.
func Decode(data []byte) (*Chain, error) {
	body, ok := bytes.CutPrefix(data, []byte(chainfile.Header))
	switch {
	case !bytes.HasPrefix(data, []byte(chainfile.Magic)):
		return nil, ErrNoChain
	case !ok:
		return nil, ErrNewer
	case len(data) > chainfile.MaxBytes:
		return nil, fmt.Errorf("%w: it has more than %d bytes", ErrDamaged, chainfile.MaxBytes)
	}
	// A field that this version does not know would be a part of the chain that nobody has checked.
	strict, err := cbor.DecOptions{
		DupMapKey: cbor.DupMapKeyEnforcedAPF, IndefLength: cbor.IndefLengthForbidden, MaxArrayElements: chainfile.MaxStatements,
		ExtraReturnErrors: cbor.ExtraDecErrorUnknownField, FieldNameMatching: cbor.FieldNameMatchingCaseSensitive,
	}.DecMode()
	if err != nil {
		return nil, err
	}
	var c Chain
	if err = strict.Unmarshal(body, &c); err == nil {
		err = c.Settings.Check()
	}
	if err == nil && len(c.Evidence) > maxEvidence {
		err = fmt.Errorf("it has evidence of more than %d guests", maxEvidence)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return &c, nil
}
