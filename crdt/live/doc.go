// Package live is a failure detector in the style of SWIM. As in Lifeguard, a slow observer doubts
// itself first. The package is pure: the driver calls [Detector.Step] with the time and an event,
// and carries out the returned effects.
//
// Each second the detector probes the suspects, one other peer in rotation, and its interest set.
// The interest set is the holders of the slots that this node may have to take over; those silent
// for longest come first. A round starts with a ping. After one second without an answer, a few
// helpers ping the peer too. After two seconds, the round has failed. One failed round makes a peer
// suspect, and three make it dead, 4 to 5 s after it fell silent.
//
// These rules prevent false deaths on a slow host:
//
//   - Any message from a peer, however late, makes the peer alive and resets its failed rounds.
//   - A step that is more than a second late cancels all open rounds, because this node itself was
//     stalled. After more than five seconds, the node assumes that it slept, and all peers are
//     alive again.
//   - While the probes of two or more peers fail and none is answered, the node doubts itself. It
//     then sends no suspicions, and needs three times as many failed rounds. (This is Lifeguard's
//     multiplier, with two steps.) It does not wait forever, because it may be alone on its side of
//     a partition. Suspicions by others cause no self-doubt, or a hostile member could slow the
//     node down.
//   - When a dead peer answers, the peers that died with it are probed at once, and their time of
//     death is reset. After a partition heals, some peers answer a moment before the others.
//
// # Hints
//
// After two failed rounds, a node gossips its suspicion, unless three others have done so. It
// repeats that at most every ten seconds per peer. The suspect refutes it at once with a higher
// [Incarnation], which counts as a contact. A node with the suspect in its interest set probes it
// at once, and then every second. Only a node's own failed rounds make a peer dead, so a hostile
// member can only cause some extra probes.
//
// # Cost and times
//
// With I peers of interest, a node sends per second at most min(I, 32) pings to them, 16 to
// suspects and 1 to another peer. On average it answers as many. It does not probe a peer that
// probed it in the last half second. I counts the holders of instances for which the node ranks
// first, so it depends on the node's capacity and not on the size of the swarm. A death causes
// little more than three hints, and each reaches every node once.
//
// A peer of interest that dies is probed within max(1.5, I/32) s, and is dead 4.25 s later. Without
// hints, that is 6 s for I up to 48, 7.4 s for 100 and 10 s for 184. Hints keep it below 10 s for
// larger I: the first watcher sends its suspicion after 3 s, and the others need 4.25 s from then.
//
// Nodes need not agree on who is alive. A peer outside the interest set is found dead only when its
// turn in the rotation comes.
//
// The driver needs three messages:
//
//   - A ping, which the peer answers at once.
//   - A ping request. The helper pings the target and reports the result; either answer is a
//     contact of the helper.
//   - A signed hint, spread by gossip. The driver limits hints per author and per subject, and
//     forwards only those that it also passes to the detector.
package live
