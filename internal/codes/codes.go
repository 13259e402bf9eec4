// Package codes names the reasons of statuses and errors for programs. The text beside a code is for
// people, and no program may search it, except FromText.
//
// A code never changes its name or meaning. Later versions add codes, so a reader must expect
// unknown ones. A code is as trustworthy as the guest or node that sent it. docs/reference/codes.md lists all.
package codes

import (
	"cmp"
	"errors"
	"strings"
)

// Code is a reason for programs: lower-case letters, digits and hyphens, at most MaxLength bytes.
type Code string

// MaxLength limits a Code, in bytes.
const MaxLength = 32

// Codes of instances and replicas.
const (
	Other    Code = "other" // only the text tells the reason
	Ready    Code = "ready"
	Starting Code = "starting"
	Stopping Code = "stopping"
	Stopped  Code = "stopped"

	// From the guest.
	Checking        Code = "checking" // the app runs, and its check has not passed yet
	CheckFailed     Code = "check-failed"
	Completed       Code = "completed" // the app exited with code 0
	Exited          Code = "exited"    // with another code
	Killed          Code = "killed"    // by a signal
	CouldNotStart   Code = "could-not-start"
	OutOfMemory     Code = "out-of-memory"
	PortInUse       Code = "port-in-use"
	PortUnreachable Code = "port-unreachable" // the app runs, but no port is open to the outside
	DiskFull        Code = "disk-full"
	Conflict        Code = "conflict" // the app does not start, because its data and the release's files do not fit
	Held            Code = "held"     // the app does not start until its owner has set its secrets
	TaskAbandoned   Code = "task-abandoned"

	// From the VM's host.
	VMKilled     Code = "vm-killed"
	QEMUEnded    Code = "qemu-ended"
	KernelPanic  Code = "kernel-panic"
	PoweredOff   Code = "powered-off"
	BootFailed   Code = "boot-failed"
	VMRestarting Code = "vm-restarting" // after one of the five above
	Paused       Code = "paused"
	SwitchedOff  Code = "switched-off" // a server was powered off from inside, and stays off
	AgentSilent  Code = "agent-silent"
	AwaitsCopy   Code = "awaits-copy"   // the VM's start, or its writes, wait for copies on other nodes
	AwaitsKey    Code = "waits-for-key" // a confidential guest
	OlderDisk    Code = "older-disk"    // a confidential guest refuses its disk
	LacksDisk    Code = "lacks-disk"    // only a former holder has the disk that a rollback returns to

	// From the planner.
	AwaitsData    Code = "waits-for-data"
	AwaitsSecrets Code = "waits-for-secrets"
	AwaitsLease   Code = "waits-for-lease"
	AwaitsRollout Code = "waits-for-rollout"
	AwaitsNode    Code = "waits-for-node"
	FetchesPack   Code = "fetches-next-pack" // the old VM runs meanwhile
	FetchFailed   Code = "fetch-failed"
	ChangeRefused Code = "change-refused" // the replica keeps its old settings
	KeepsSize     Code = "keeps-size"     // the disks are larger than the spec asks, and cannot shrink
	StartsBeside  Code = "starts-beside"  // the old VM serves until the new one is ready
	Switching     Code = "switching"      // the new VM serves, and the old one stops
	Undone        Code = "undone"         // the release failed, and the previous one runs
	HandsOver     Code = "hands-over"     // the replica serves until the new holder is ready
	Moving        Code = "moving"         // with its data, by stop and start
	NeedsTakeover Code = "needs-takeover" // only the owner can let a standby take over
	NodeDraining  Code = "node-draining"
	NodeSilent    Code = "node-silent"
	Unconfirmed   Code = "unconfirmed" // the node is back, but its claim may be out of date
	Released      Code = "released"
	NoMajority    Code = "no-majority"
	Refused       Code = "refused" // by the operator of its node
	OverQuota     Code = "over-quota"
	NoNode        Code = "no-node"
	NoMemory      Code = "no-memory"  // NoNode, but a node would have room for less memory
	NoIngress     Code = "no-ingress" // replicas serve, but visitors cannot reach them
	Unsupported   Code = "unsupported"
)

// Codes of errors. The first six stand for the exit codes 1 to 6, if no other code fits.
const (
	Failed       Code = "failed"
	InvalidInput Code = "invalid-input"
	NotFound     Code = "not-found"
	Unreachable  Code = "unreachable"
	NotAllowed   Code = "not-allowed"
	TimedOut     Code = "timed-out"

	NoEndpoint    Code = "no-such-endpoint"
	NoProgram     Code = "no-such-program"
	PortClosed    Code = "port-closed"
	VMEnded       Code = "vm-ended" // or started, during the request
	BadMembership Code = "bad-membership"
	NodeNotMember Code = "node-not-member"
	OwnerUnknown  Code = "owner-not-member"
	OwnerRemoved  Code = "owner-removed"
	NotDevice     Code = "not-a-device"
	LimitedKey    Code = "limited-key"
	LimitReached  Code = "limit-reached"
	StillRunning  Code = "still-running"
)

// IsValid reports whether c has the shape of a code. It need not be known to this version.
func (c Code) IsValid() bool {
	return c != "" && len(c) <= MaxLength && strings.Trim(string(c), "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
}

// IsCrash reports whether c is a failure that ends an app. A ready replica may have such a code too,
// as a warning about another of its processes.
func (c Code) IsCrash() bool {
	return c == Exited || c == Killed || c == CouldNotStart || c == OutOfMemory || c == PortInUse
}

// Or returns c if it is valid, and otherwise the code of text, which came with it.
func (c Code) Or(text string) Code { return Why{Code: c}.Or(text).Code }

// Why is the part of a status's reason that programs read.
type Why struct {
	Code Code `json:"code,omitempty"`
	// ExitCode is that of a crashed app, or 128 + the signal that killed it. Zero means none or unknown.
	ExitCode int `json:"exit_code,omitempty"`
}

// Or returns w if it is valid, and otherwise FromText(text). A receiver calls it on every reason,
// because a claim omits the code that its text implies, and a hostile sender gives any.
func (w Why) Or(text string) Why {
	if w.Code.IsValid() && w.ExitCode >= 0 && w.ExitCode <= 255 {
		return w
	}
	return FromText(text)
}

type codedError struct {
	error
	code Code
}

func (e codedError) Unwrap() error   { return e.error }
func (e codedError) ErrorCode() Code { return e.code }

// Wrap returns err, which must not be nil, with the code c. The text stays the same.
func (c Code) Wrap(err error) error { return codedError{err, c} }

// Of returns the code of the first error in err's tree that has a method ErrorCode. It returns Other
// if there is none, and "" for nil.
func Of(err error) Code {
	var coded interface{ ErrorCode() Code }
	switch {
	case err == nil:
		return ""
	case errors.As(err, &coded):
		return cmp.Or(coded.ErrorCode(), Other)
	}
	return Other
}
