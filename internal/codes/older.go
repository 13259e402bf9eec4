package codes

import (
	"strconv"
	"strings"
)

// phrases are parts of the texts that claims and stored events have without a code. "^" marks the start of a text.
// The first match counts, so a text that quotes another one, or an app's output, comes first.
//
// Never change this table, also not for a new code: a claim omits the code that its text implies,
// so all versions must derive the same one.
var phrases = []struct {
	code  Code
	texts []string
}{
	{HandsOver, []string{"^hands over to "}},
	{Stopping, []string{"^stopping"}},
	{ChangeRefused, []string{"^the change is refused: "}},
	{FetchesPack, []string{"fetches its next pack"}},
	{OverQuota, []string{"over its owner's quota"}},
	{VMEnded, []string{"QEMU is gone", "it ended meanwhile"}},
	{VMRestarting, []string{"it starts again after a failure: "}},
	{Completed, []string{"entrypoint exited with code 0", "(the background process exited with code 0"}},
	{Exited, []string{"entrypoint exited with code ", "(the background process exited with code ", "entrypoint ended (its exit code"}},
	{Killed, []string{"entrypoint was killed by signal "}},
	{CouldNotStart, []string{"entrypoint could not start: "}},
	{Held, []string{"its app is held until "}},
	{AwaitsData, []string{"its volumes are being restored", "waits for its data"}},
	{AwaitsSecrets, []string{"waits for its secrets", "has older values of secrets"}},
	{Checking, []string{"waiting: "}},
	{PortUnreachable, []string{"the program runs, but ", "so it is unreachable from outside the VM"}},
	{CheckFailed, []string{"health check", "does not accept connections", "nothing listens on port ", "(sent with Host ", "not an HTTP answer"}},
	{VMKilled, []string{"QEMU ended by ", "QEMU ended: signal:"}},
	{QEMUEnded, []string{"QEMU ended"}},
	{KernelPanic, []string{"the guest's kernel panicked"}},
	{PoweredOff, []string{"the guest powered itself off", "the guest reset before its agent was up"}},
	{BootFailed, []string{"the guest did not come up", "its secrets did not come"}},
	{OutOfMemory, []string{"out of memory: ", "out of memory; "}},
	{PortInUse, []string{"is used by the VM's SSH server", ", another program in the VM"}},
	{TaskAbandoned, []string{"the task is over; "}},
	{DiskFull, []string{"disk is full (", "disk has no room for another file"}},
	{Paused, []string{"the VM is paused"}},
	{AgentSilent, []string{"the guest's agent has been silent"}},
	{AwaitsLease, []string{"waits for the lease"}},
	{AwaitsRollout, []string{"waits for its turn in the rollout", "has not applied the latest change", "is about to restart for the latest change"}},
	{ChangeRefused, []string{"^the change cannot be rolled out: "}},
	{NodeDraining, []string{"this node drains: ", "this node is draining"}},
	{NodeSilent, []string{"its node does not answer", "which has its volumes and does not answer"}},
	{Unconfirmed, []string{"its node has restarted, ", "its node answers again, "}},
	{
		Released, []string{
			"^surplus: ", "^not ready on this node; ", "^this node runs another replica",
			"^this node may not run it", "^scaled down", "^the instance was deleted", "^its owner was taken out",
		},
	},
	{NoMajority, []string{"^sees ", "^this side of the partition "}},
	{Unsupported, []string{"^it needs what this version", "^partition contract ", ", allowed are "}},
	{NoMemory, []string{"MiB of memory, needs ", "'s memory is taken"}},
	{NoNode, []string{" node is eligible: ", " node is available"}},
	{AwaitsNode, []string{"waits for a node"}},
	{Starting, []string{"it is still busy starting", "form commit is reading", " is claimed on ", " is fetching on ", " is launching on "}},
	{Stopping, []string{" is stopping"}},
	{Stopped, []string{"^stopped"}},
	{NoEndpoint, []string{"no such endpoint"}},
	{NoProgram, []string{"not found in PATH"}},
	{PortClosed, []string{"connection was refused", "refused the connection: no program"}},
	{BadMembership, []string{"^membership: "}},
	{OwnerRemoved, []string{"form member add"}},
	{OwnerUnknown, []string{"a ticket admits it"}},
	{NotDevice, []string{"form key device add"}},
	{NodeNotMember, []string{"is not a member of this network"}},
}

// FromText derives the code from the text of a sender that gives none. It is the only function that
// may search such a text. It returns the zero Why for an empty text, and Other for an unknown one.
func FromText(text string) Why {
	if text == "" {
		return Why{}
	}
	text = "^" + strings.ReplaceAll(text, "^", " ")
	for _, p := range phrases {
		for _, phrase := range p.texts {
			if _, rest, found := strings.Cut(text, phrase); found {
				return Why{p.code, parseExitCode(p.code, rest)}
			}
		}
	}
	return Why{Code: Other}
}

// parseExitCode reads the exit code or signal that follows the phrase of c, or returns 0.
func parseExitCode(c Code, rest string) int {
	n, err := strconv.Atoi(strings.TrimSuffix(rest, strings.TrimLeft(rest, "0123456789")))
	switch {
	case err == nil && c == Exited && n <= 255:
		return n
	case err == nil && c == Killed && n <= 127:
		return 128 + n
	}
	return 0
}
