// Package custody decides who gets the key of a confidential instance, and which disks a guest accepts.
//
// There is one rule: whoever has the key gives it to any guest whose evidence satisfies the newest grant that it
// knows. The holders are the owner, the instance's replicas, and key keepers: guests without a pack that nodes
// run for this purpose. Nodes only carry the messages, and can read none of the keys.
//
//	node                          new guest                    holder
//	Call{Start}              ─▶   makes its key, gets a report
//	Call{Endorsement}        ─▶   State.Evidence
//	Request{Evidence}        ──────────────────────────────▶   Verify
//	Call{Answer}             ─▶   checks key and statements ◀─ Answer, encrypted to the guest's key
//
// The package has no network, disk or clock. The real guest, form, the fake driver and the simulator all run it.
//
// Guarantees:
//   - A holder answers only evidence that Verify accepts.
//   - A guest accepts only the key that its owner's grant names, and only for the launch that the hardware recorded.
//   - A new guest knows at least the statements and marks of each holder that has answered it.
//
// Not guaranteed: that a holder knows the newest statements. Its host can withhold them.
package custody
