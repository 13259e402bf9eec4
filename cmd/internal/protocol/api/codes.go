package api

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/codes"
)

// HasCode reports whether the instance has the code, or one of its replicas on a live node has.
func (i Instance) HasCode(c codes.Code) bool {
	return i.Code == c || slices.ContainsFunc(i.Replicas, func(r Replica) bool { return r.Code == c && r.Live != "dead" })
}

// Protocol returns the node's protocol number; see nodelabel.Protocol. A brief list of nodes lacks the labels for it.
func (n Node) Protocol() int { return nodelabel.ProtocolOf(n.Labels, n.Features) }

// fillCode gives a problem that has no code the one that its text or its exit code implies.
func (p *Problem) fillCode() {
	if p.Code = p.Code.Or(p.Detail); p.Code == "" || p.Code == codes.Other {
		p.Code = CodeOfExit(p.Exit)
	}
}

// statusCode returns the code of an instance's status. Only a SUCCESS may lack a reason.
func statusCode(c codes.Code, reason string) codes.Code {
	if c = c.Or(reason); c == "" {
		return codes.Ready
	}
	return c
}

// phaseCode returns the code of a replica that gives no reason.
func phaseCode(phase crdt.ClaimPhase, ready bool) codes.Code {
	switch {
	case ready:
		return codes.Ready
	case phase == crdt.ClaimStopped:
		return codes.Stopped
	case phase == crdt.ClaimClaimed, phase == crdt.ClaimFetching, phase == crdt.ClaimLaunching:
		return codes.Starting
	}
	return codes.Other
}
