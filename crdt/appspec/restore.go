package appspec

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

// Restore names the data that a replica must run with. The replica's node puts that data into its
// volumes once. A node that lacks the data does not start the replica empty.
type Restore struct {
	// ID is a DNS label that no other restore of the instance has. The owner uploads the data under
	// this name, binds a checkpoint to it, or hands over the volumes of the deleted VM that had this ID.
	ID string `cbor:"id"`
	// Command tells people how to repeat a restore that was interrupted. It is empty if the restore
	// has yet to begin, or is that of a checkpoint.
	Command string `cbor:"command,omitempty"`
	// On is the only node that may claim the slot, because the data cannot leave that node; zero: any.
	On stmt.Key `cbor:"on,omitzero"`
	// Required keeps the replica from running the spec's release with data of its own.
	Required bool `cbor:"required,omitempty"`
}

// Tag stands for the ID in a claim, which has little room. It is never 0.
func (r Restore) Tag() uint64 { return hashToTag(r.ID) }

func hashToTag(text string) uint64 {
	sum := sha256.Sum256([]byte(text))
	return binary.BigEndian.Uint64(sum[:])&MaxCounter | 1
}

// RestoreFloor returns the Takeover.Floor of a slot while its restore replaces lost data, and otherwise 0.
func (s *Spec) RestoreFloor(slot int) uint64 {
	if order := s.Takeovers[slot]; order.Restore != "" && order.Restore == s.Restores[slot].ID {
		return min(order.Floor, MaxCounter)
	}
	return 0
}

// MaxRestoreCommand is the most bytes of Restore.Command.
const MaxRestoreCommand = 128

// UnknownSecrets, as the only entry of Spec.HeldFor, means that nobody knows which secrets the app
// needs. Only the owner can tell when they are complete.
const UnknownSecrets = "*"

func (r Restore) isValid() bool { return stmt.IsLabel(r.ID) && len(r.Command) <= MaxRestoreCommand }

func isValidHold(names []string) bool {
	return len(names) <= MaxSecrets && !slices.ContainsFunc(names, func(n string) bool { return n != UnknownSecrets && !SecretName(strings.TrimPrefix(n, "$")) })
}
