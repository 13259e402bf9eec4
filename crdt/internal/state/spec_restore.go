package state

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

// Restore names the data that a replica must run with. The replica's node puts that data into its
// volumes once. A node that lacks the data does not start the replica.
type Restore struct {
	// ID is a DNS label that no other restore of the instance has. The owner uploads the data under
	// this name, or hands over the volumes of the deleted VM that had this ID.
	ID string `cbor:"id"`
	// Command tells people how to repeat a restore that was interrupted. It is empty if the restore
	// has yet to begin.
	Command string `cbor:"command,omitempty"`
}

// MaxRestoreCommand is the most bytes of Restore.Command.
const MaxRestoreCommand = 128

// UnknownSecrets, as the only entry of Spec.HeldFor, means that nobody knows which secrets the app
// needs. Only the owner can tell when they are complete.
const UnknownSecrets = "*"

func (r Restore) isValid(slot int) bool {
	return slot >= 0 && slot < MaxReplicas && stmt.IsLabel(r.ID) && len(r.Command) <= MaxRestoreCommand
}

func isValidHold(names []string) bool {
	return len(names) <= MaxSecrets && !slices.ContainsFunc(names, func(n string) bool { return n != UnknownSecrets && !SecretName(strings.TrimPrefix(n, "$")) })
}

// readRestore sets the restore of the slot that key names, and reports whether both are valid.
func (s *Spec) readRestore(key string, raw []byte) bool {
	slot, err := strconv.Atoi(strings.TrimPrefix(key, prefixRestore))
	var r Restore
	if err != nil || key != restoreKey(slot) || stmt.Unmarshal(raw, &r) != nil || !r.isValid(slot) {
		return false
	}
	if s.Restores == nil {
		s.Restores = map[int]Restore{}
	}
	s.Restores[slot] = r
	return true
}

func restoreKey(slot int) string { return prefixRestore + strconv.Itoa(slot) }

func (d *differ) diffRestores(old, now map[int]Restore) {
	for slot, r := range now { // any order: sorted at the end
		if old[slot] == r {
			continue
		}
		b, err := stmt.Marshal(r)
		if d.err == nil && (err != nil || !r.isValid(slot)) {
			d.err = fmt.Errorf("%w: restore %.80q of replica %d", ErrInvalid, r.ID, slot)
		}
		d.addOp(restoreKey(slot), b)
	}
	for slot := range old { // any order: sorted at the end
		if _, has := now[slot]; !has {
			d.addOp(restoreKey(slot), nil)
		}
	}
}
