//go:build e2e && linux

package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/proc"
	"github.com/formthefog/formation/sim/scenario"
)

// mutant wraps formd with one fault on each of three nodes. n1 exits on its own after its first
// restart, n2 leaves a process behind, and n3's VM appears to die with the daemon.
const mutant = `#!/bin/sh
formd=$1; shift
me=${HOME##*/}
case $me in
node1)
	echo >>"$HOME/lives"
	[ "$(wc -l <"$HOME/lives")" != 2 ] || exec timeout --signal KILL 5 "$formd" "$@" ;;
node2) setsid sleep 600 >/dev/null 2>&1 </dev/null & ;;
node3)
	[ -e "$HOME/qemu-system-no" ] || cp "$(command -v sleep)" "$HOME/qemu-system-no"
	setpriv --pdeathsig KILL "$HOME/qemu-system-no" 600 >/dev/null 2>&1 </dev/null & ;;
esac
exec "$formd" "$@"
`

const mutated = `about: what is wrong with daemons is seen, and nothing else
nodes: 6
tiers: [proc]
workload: {instances: 2, replicas: 2}
schedule:
  - {at: 1s, do: bounce, node: 1, for: 1s, kind: daemon}
  - {at: 2s, do: bounce, node: 3, for: 1s, kind: daemon}
  - {at: 4s, do: change, node: 0}
until: 12s
calm: true
expect: {settle: 1m, agree: 30s}
sometimes: [crash]
`

// The simulator reports each fault of a real daemon, with its kind and its node.
func TestE2EMutantsAreFound(t *testing.T) {
	requireRoot(t)
	script := filepath.Join(t.TempDir(), "mutant")
	must(t, os.WriteFile(script, []byte(mutant), 0o700))
	s, err := scenario.Parse("mutated", []byte(mutated))
	must(t, err)
	p, err := s.Expand(0, 1)
	must(t, err)
	before := hostState(t)
	formd := filepath.Join(requireEnv(t, "FORMATION_BIN"), "formd")
	res, err := proc.Run(t.Context(), proc.Config{Plan: p, Formd: []string{script, formd}, Note: t.Logf})
	must(t, err)
	want := map[des.Invariant]string{
		proc.DaemonsStay:   "the daemon of n1 ended unexpectedly",
		proc.MachinesStay:  "n3: the VM with process ",
		proc.LeavesNothing: "sleep 600",
	}
	for _, b := range res.Bad {
		if w, known := want[b.Of]; !known || !strings.Contains(b.What, w) {
			t.Errorf("unexpected violation: %v", b)
		}
	}
	for of, w := range want {
		if !slices.ContainsFunc(res.Bad, func(b des.Broken) bool { return b.Of == of }) {
			t.Errorf("not found: %s, %s", of, w)
		}
	}
	if after := hostState(t); after != before {
		t.Errorf("the host's state changed; after the run:\n%s\nbefore:\n%s", after, before)
	}
}
