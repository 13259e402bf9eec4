// Package lease decides which node may run the one replica of a leased instance. A [Voter] promises
// its vote to one holder for a time, and a [Holder] collects a majority of the votes. Both are
// pure: they use no clock, randomness, disk or network.
//
// Each node measures time since its own boot, including suspension (CLOCK_BOOTTIME); clocks are
// never compared. A holder's VM may run until [Holder.Until], which is Lease − Margin after the
// holder began to ask. A voter refuses other holders for Lease + Margin after it answered. Two
// holders are thus twice the margin apart, which covers clock drift and the time to pause a VM.
//
// The guarantees assume that clock rates differ by at most Margin/Lease. (That is one sixth by
// default, and leaves almost six seconds for pausing.) They also assume that after a crash a voter
// has its whole [Memory], or knows that it is lost.
//
//   - Two VMs of an instance never run at once, even if messages are lost, delayed, repeated or
//     reordered, and nodes crash, reboot or sleep.
//   - That also holds for two hosts with one key, if each has its own [Request.Run].
//   - It also holds when the voters change, provided a majority of the old voters learns of the
//     change, or is gone, within Margin of any other node learning of it.
//   - While a majority of the voters answers, one of the requesters gets the lease within two lease
//     times.
//
// The package cannot stop a dishonest host from running a VM that it should have paused.
package lease
