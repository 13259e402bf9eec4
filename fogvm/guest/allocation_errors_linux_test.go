package guest

import (
	"testing"

	"github.com/formthefog/formation/fogvm/guest/process"
)

// A failed allocation is reported like an out-of-memory kill, unless the program exits with 0.
func TestAllocationFailureBecomesExitReason(t *testing.T) {
	v, cmd := &diagnoser{}, process.Command{Argv: []string{"/bin/true"}, Dir: "/"}
	if _, got := v.explainExit(runResult{cmd: cmd, code: 1, output: "MemoryError\n"}); got != "out of memory: the app could not allocate more (MemoryError); raise MEM" {
		t.Errorf("%q", got)
	}
	if _, got := v.explainExit(runResult{cmd: cmd, code: 0, output: "MemoryError\n"}); got != "" {
		t.Errorf("exit code 0 was explained as %q, want no explanation", got)
	}
}
