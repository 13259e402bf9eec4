package codes

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// These texts are copied from version acb620b3. They stay, however later versions reword theirs.
var releasedTexts = map[string]Why{
	"":                              {},
	"the VM's shim died":            {Other, 0},
	"entrypoint exited with code 0": {Completed, 0},
	"entrypoint exited with code 3": {Exited, 3},
	"entrypoint exited with code 100: waiting: its volumes are being restored (next start in 4s)":            {Exited, 100},
	"its disk is full (1 GiB); delete files, or ship with a larger DISK; entrypoint exited with code 1":      {Exited, 1},
	"nginx went to the background; keep it in the foreground (the background process exited with code 2)":    {Exited, 2},
	"entrypoint ended (its exit code is unknown, because the agent was restarted)":                           {Exited, 0},
	"entrypoint was killed by signal 11 (restarted)":                                                         {Killed, 139},
	"entrypoint could not start: node: not found in PATH (/bin)":                                             {CouldNotStart, 0},
	"out of memory: java used 980 MiB of 1024 MiB; raise MEM":                                                {OutOfMemory, 0},
	"port 80 is in use by nginx, another program in the VM; make one of them listen on another port":         {PortInUse, 0},
	"waiting: health check exited with code 1":                                                               {Checking, 0},
	"GET /: HTTP/1.1 500 Internal Server Error (sent with Host localhost)":                                   {CheckFailed, 0},
	"the program runs, but tcp port 80 does not accept connections":                                          {PortUnreachable, 0},
	"its volume disk has no room for another file (65536 files); delete files, or ship with a larger VOLUME": {DiskFull, 0},
	"the task is over; the next form run removes it":                                                         {TaskAbandoned, 0},
	"waiting: its volumes are being restored; if that was interrupted, run it again":                         {AwaitsData, 0},

	"QEMU ended by SIGKILL":                                                  {VMKilled, 0},
	"QEMU ended: exit status 1: qemu: cannot open the disk":                  {QEMUEnded, 0},
	"the guest's kernel panicked: Kernel panic - not syncing: Out of memory": {KernelPanic, 0},
	"the guest reset before its agent was up: x":                             {PoweredOff, 0},
	"its secrets did not come within 10m0s":                                  {BootFailed, 0},
	"it starts again after a failure: QEMU ended by SIGKILL":                 {VMRestarting, 0},
	"the VM is paused: no lease lets it run: n2 refuses":                     {Paused, 0},
	"the guest's agent has been silent for 15s":                              {AgentSilent, 0},

	"waits for its secrets: run form secret sync db":                       {AwaitsSecrets, 0},
	"has older values of secrets: asks other replicas for them":            {AwaitsSecrets, 0},
	"waits for the lease: another node may still hold the lease":           {AwaitsLease, 0},
	"waits for its turn in the rollout":                                    {AwaitsRollout, 0},
	"fetches its next pack: no peer has it":                                {FetchesPack, 0},
	"the change is refused: over its owner's quota: 1 MiB of disk allowed": {ChangeRefused, 0},
	"hands over to 12D3KooW":                                               {HandsOver, 0},
	"stopping: sees 1 of 3 voters":                                         {Stopping, 0},
	"sees 1 of 3 voters":                                                   {NoMajority, 0},
	"this node drains: waits for another node to take it":                  {NodeDraining, 0},
	"its node does not answer":                                             {NodeSilent, 0},
	"its node has restarted, and has not started this replica again yet":   {Unconfirmed, 0},
	"surplus: n2 runs this replica":                                        {Released, 0},

	"stopped": {Stopped, 0},
	"0 of 1 replicas ready: replica 0 waits for a node":                                                        {AwaitsNode, 0},
	"0 of 1 replicas ready: replica 0 is launching on n1":                                                      {Starting, 0},
	"0 of 1 replicas ready: replica 0 is claimed on n1: waits for its secrets: asks other replicas for them":   {AwaitsSecrets, 0},
	"replica 0 failed: entrypoint exited with code 1; replica 2 is over its owner's quota: 2 replicas allowed": {OverQuota, 0},
	"no node is eligible: n1's memory is taken":                                                                {NoMemory, 0},
	"no node is eligible: n1 too small: 512 MiB of memory, needs 1024":                                         {NoMemory, 0},
	"no node is eligible: n1 is draining":                                                                      {NoNode, 0},
	"it needs what this version does not know: x":                                                              {Unsupported, 0},

	"GET /v1/volumes: no such endpoint; see /v1/openapi.yaml":                                                  {NoEndpoint, 0},
	"vim: not found in PATH (/usr/bin:/bin)":                                                                   {NoProgram, 0},
	"connect tcp 10.0.2.15:80: connection was refused":                                                         {PortClosed, 0},
	"blockdev-backup: qmp: QEMU is gone":                                                                       {VMEnded, 0},
	"it ended meanwhile: EOF":                                                                                  {VMEnded, 0},
	"membership: admit: the invite of x was revoked":                                                           {BadMembership, 0},
	"K is not a member of this network; it needs a ticket to join":                                             {NodeNotMember, 0},
	"owner K is not a member of this network; a ticket admits it":                                              {OwnerUnknown, 0},
	"owner K was removed from this network; to readmit it, run on the node with the root key: form member add": {OwnerRemoved, 0},
	"D is not a device of owner K, or was removed; the owner can add it: form key device add":                  {NotDevice, 0},

	// A phrase that must start the text counts nowhere else, and an exit code has bounds.
	"the app is not stopping^stopping^hands over to ":  {Other, 0},
	"entrypoint exited with code 99999999999999999999": {Exited, 0},
}

func TestTextsOfTheReleasedVersion(t *testing.T) {
	for text, want := range releasedTexts {
		if got := FromText(text); got != want {
			t.Errorf("%q implies %v, want %v", text, got, want)
		}
	}
}

func TestPhrasesNeverChange(t *testing.T) {
	if got := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", phrases))); got != "445baaf628320caf" {
		t.Errorf("the table has changed (its hash is %s), so nodes of other versions would derive other codes from a claim; set the code at its source instead", got)
	}
}

func TestAValidCodeWinsOverTheText(t *testing.T) {
	for sent, want := range map[Code]Code{
		Other: Other, "from-2030": "from-2030", "": Stopping, "two words": Stopping, "a\nb": Stopping, Code(strings.Repeat("a", MaxLength+1)): Stopping,
	} {
		if got := sent.Or("stopping"); got != want {
			t.Errorf("%q becomes %q, want %q", sent, got, want)
		}
	}
}

func TestErrorsKeepTheirCodeTextAndIdentity(t *testing.T) {
	inner := errors.New("no such endpoint")
	err := errors.Join(nil, fmt.Errorf("copy: %w", VMEnded.Wrap(inner)))
	if Of(err) != VMEnded || !errors.Is(err, inner) || err.Error() != "copy: no such endpoint" || Of(inner) != Other || Of(nil) != "" {
		t.Errorf("%q has the code %q, its cause %q, and nil %q", err, Of(err), Of(inner), Of(nil))
	}
}

func TestDocsListEveryCode(t *testing.T) {
	find := func(path, pattern string) (out []string) {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
			out = append(out, string(m[1]))
		}
		slices.Sort(out)
		return out
	}
	defined, listed := find("codes.go", `Code = "(.*?)"`), find("../../docs/reference/codes.md", "(?m)^\\| `(.*?)` \\| (?:status|error) \\|")
	if len(defined) == 0 || !slices.Equal(defined, listed) {
		t.Errorf("codes.go defines\n%q\nand docs/reference/codes.md lists\n%q", defined, listed)
	}
	for _, c := range defined {
		if !Code(c).IsValid() {
			t.Errorf("%q is no valid code", c)
		}
	}
}

func FuzzFromText(f *testing.F) {
	for text := range releasedTexts {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if why := FromText(text); why.Or("") != why || why.Code.IsValid() != (text != "") {
			t.Errorf("%q implies the invalid %v", text, why)
		}
	})
}
