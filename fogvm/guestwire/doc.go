// Package guestwire is the protocol between a host and the agent in its guest: the messages, the commands that
// the agent knows, and the names of disks and ports. [Conn] is the host's end of the channel, and [ServeHosts]
// the guest's. It builds on every platform.
//
// A plain guest gets its agent from the host at each boot, and keeps it across upgrades and live moves. A confidential guest has
// the agent of its pack. So a host serves every agent since version 0381f0be, which brought live moves and confidential packs.
//
// Guarantees:
//   - The size of every frame and message is checked before it is read.
//   - A Conn bounds and validates each Status before it passes that on.
//   - Another host, or another agent, can take a Channel over at any byte.
//
// Not guaranteed:
//   - That a guest tells the truth.
//   - Exec streams cannot be resumed. Their commands end when the host changes.
package guestwire
