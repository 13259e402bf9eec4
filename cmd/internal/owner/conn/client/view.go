package client

import (
	"crypto/sha256"
	"slices"
	"time"

	"github.com/hashicorp/golang-lru/v2/expirable"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// verified has recent statements by the hash of all their bytes. A command that goes through an owner's instances
// would otherwise check all their signatures again for each. The size is enough for an owner at its limits.
var verified = expirable.NewLRU[[sha256.Size]byte, stmt.Verified](4096, nil, 0)

// ViewOf merges statements into a view, and skips those that do not verify.
func ViewOf(network stmt.NetworkID, root stmt.Key, raws ...[][]byte) *crdt.View {
	s := crdt.NewState(network, root, crdt.NewModel())
	for _, raw := range slices.Concat(raws...) {
		if v, err := verifyOnce(raw, network); err == nil {
			_, _ = s.ApplyVerified(v, time.Time{}) // a peer may send stale or irrelevant statements
		}
	}
	return s.View()
}

// verifyOnce may return a statement of another network, which a State refuses.
func verifyOnce(raw []byte, network stmt.NetworkID) (v stmt.Verified, err error) {
	hash := sha256.Sum256(raw)
	v, isKnown := verified.Get(hash)
	if !isKnown {
		if v, err = stmt.Check(slices.Clone(raw), network); err == nil {
			verified.Add(hash, v)
		}
	}
	return v, err
}
