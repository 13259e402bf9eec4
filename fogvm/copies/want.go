package copies

import (
	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
)

// Want is the plan's wish for one replica. A member without a Want keeps voting and keeps its copy,
// until its holder no longer needs it.
type Want struct {
	ID, Owner string
	Mode      rules.Mode
	// Off shrinks the record to the holder alone, and then ends the copying.
	Off bool
	// Hold keeps this node the holder, or makes it try a takeover until one succeeds.
	Hold bool
	// Found lets a node that is no member begin the first record, with its disks as they are. It is
	// right only if no node has a part in the replica's data.
	Found    bool
	Override rules.Override
	// Standbys are the wanted standbys. Another standby leaves the record once all of these are in it.
	Standbys []stmt.Key
	// Voters are the wanted voters, with this node. If it is empty, the voters and standbys stay.
	Voters []stmt.Key
	// HandTo may take over as soon as the VM has stopped. The VM cannot start meanwhile.
	HandTo stmt.Key
	// MoveTo gets the running VM with its memory; see Status.Move. That node needs MoveFrom, which names
	// this one, and its Host must be ready to run the VM.
	MoveTo, MoveFrom stmt.Key
	// Known are nodes that have a part in the data, and so can tell a takeover about the record.
	Known []stmt.Key
	// Origin names the data that counts, if two nodes have each begun a first record. 0: any.
	Origin uint64
	// Deleted ends this node's part, and leaves its files to the Host.
	Deleted bool
	// Target is the node that a move waits for; see Peer.LacksCheckpoints.
	Target stmt.Key
}
