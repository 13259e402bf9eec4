// Package guestwire is the protocol between a host and the agent in its guest: the messages, the commands that
// the agent knows, and the names of disks and ports. [Conn] is the host's end of the channel, and [ServeHosts]
// the guest's. It builds on every platform. Package fogvm/guest exports many of its types, so their fields and
// methods are released names.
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
