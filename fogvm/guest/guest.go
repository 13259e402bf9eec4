// Package guest is the agent that runs inside a VM: it boots the system, and supervises the app. The agent
// builds on Linux only. Its self-contained parts are below fogvm/guest.
//
// The package also exports the protocol between host and agent, which fogvm/guestwire defines.
//
// Guarantees:
//   - The agent applies a Config completely, or reports why it could not.
//   - The agent reaps every orphan.
//   - Output never blocks the entrypoint: the buffer is bounded, and drops and counts any overflow.
//   - The agent accepts another host at any byte of its channel, and the programs go on.
//
// Not guaranteed:
//   - Protection from the host, which controls the guest's memory and disk. The guest verifies only
//     who its mesh peers are (package guestmesh).
//   - While no host reads the log, only the last LogBufferBytes are kept.
package guest

// BesideProcessName is the agent's process name when it runs beside systemd. The @ keeps systemd from killing
// it at shutdown, so the host gets status reports to the end.
const BesideProcessName = "@form-guest"
