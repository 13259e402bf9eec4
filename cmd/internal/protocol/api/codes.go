package api

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/codes"
)

// HasCode reports whether the instance has the code, or one of its replicas on a live node has.
func (i Instance) HasCode(c codes.Code) bool {
	return i.Code == c || slices.ContainsFunc(i.Replicas, func(r Replica) bool { return r.Code == c && r.Live != "dead" })
}

// Protocol returns the node's protocol number; see nodelabel.Protocol. A brief list of nodes lacks the labels for it.
func (n Node) Protocol() int { return nodelabel.ProtocolOf(n.Labels, n.Features) }

// fillCodes adds the codes that an older node leaves out of an answer. Client calls it
// on everything that it decodes, so its callers never read a text.
func fillCodes(answer any) {
	switch a := answer.(type) {
	case *Instance:
		a.Code = statusCode(a.Code, a.Reason)
		fillEach(a.Replicas)
	case *Replica:
		why := codes.Why{Code: a.Code, ExitCode: a.ExitCode}.Or(a.Reason)
		a.Code, a.ExitCode = cmp.Or(why.Code, phaseCode(crdt.ClaimPhase(a.Phase), a.Ready)), why.ExitCode
		if a.Copies == nil {
			a.Copies, a.Loss = []Copy{}, plan.LossEverything
		}
	case *Explain:
		a.Code = statusCode(a.Code, a.Reason)
		for _, slot := range a.Slots {
			fillEach(slot.Claims)
		}
	case *Event:
		if a.Kind == "replica.phase" {
			a.Code = a.Code.Or(a.Detail)
		}
	case *Problem:
		if a.Code = a.Code.Or(a.Detail); a.Code == "" || a.Code == codes.Other {
			a.Code = CodeOfExit(a.Exit)
		}
	case *[]Instance:
		fillEach(*a)
	}
}

func fillEach[T any](list []T) {
	for i := range list {
		fillCodes(&list[i])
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
