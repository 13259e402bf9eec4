// Package packproof lets an owner show that it has the root block of a private pack, without revealing the block.
package packproof

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/stmt"
)

// Compute returns a text that only somebody who has a pack's root block can compute, and that is
// useless to any other owner.
func Compute(owner stmt.Key, rootBlock []byte) string {
	sum := sha256.Sum256(slices.Concat([]byte("formation pack proof\x00"), owner[:], rootBlock))
	return base64.RawURLEncoding.EncodeToString(sum[:18])
}

const membersPrefix = "members:"

// ForMembers is Compute for a publication that only the network's members may use. Version bac285a6 takes it for a wrong
// proof, and so does not give the pack to the world.
func ForMembers(owner stmt.Key, rootBlock []byte) string {
	return membersPrefix + Compute(owner, slices.Concat([]byte(membersPrefix), rootBlock))
}

// IsForMembers reports whether a proof has the form of ForMembers.
func IsForMembers(proof string) bool { return strings.HasPrefix(proof, membersPrefix) }

// RootOf returns the CID that a pack would have if c names its root block, in whichever codec.
func RootOf(c cid.Cid) cid.Cid { return cid.NewCidV1(cid.DagCBOR, c.Hash()) }
