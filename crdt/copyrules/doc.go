// Package copyrules decides who may write to a replica's data, and when a write is safe. It is pure:
// its callers store its values and carry its questions.
//
// The holder runs the replica, a standby keeps a copy of its disks, and voters keep the record that
// names all of them. The rules:
//
//  1. A record names each member by its node and a random ID. A node that has lost its copy or its
//     votes has a new ID, and so counts for nothing.
//  2. A flush is confirmed when it is on the holder's disk and on one standby of the record. If the
//     record has no standby, the holder's disk is enough. See Rule.Confirms.
//  3. The holder changes the record. Until a quorum has accepted the change, rule 2 applies to the
//     old and the new record. See Rule.Propose and Rule.MaySend.
//  4. Voters change in two steps. In between, a quorum is a majority of the former voters and a
//     majority of the new ones. See Rule.NextVoters.
//  5. A takeover has a quorum promise a new epoch, and takes the newest record among the answers. It
//     seals the copy of that record's holder, or those of all its standbys. It brings its own copy
//     level, and has a quorum accept its own record. See Takeover.
//  6. A copy changes only by whole commits, and a sealed copy refuses older epochs. The caller
//     keeps this rule.
//  7. No takeover starts below the floor: the confirmed position that the holder last reported.
//  8. Only the owner can waive a quorum, or accept an older copy. Such a takeover begins a new era,
//     and no other takeover does. See Override.
//
// Guarantees, without any clock: no holder starts without a confirmed write, and no former holder
// confirms a write that its successor lacks. The exceptions are Async and an Override.
//
// Not guaranteed: anything if a member lies, or returns to an earlier state of its own disk without
// noticing. The floor limits the second case to the time between two reports.
//
// The tests search all states of small swarms that run this code, and show for each rule that the
// search fails without it.
package copyrules
