package diagnose

import (
	"fmt"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire/applog"
	"github.com/formthefog/formation/internal/clip"
)

// allocationErrors are the messages of programs whose memory allocation failed. limit is the
// program's own option that may be the cause.
var allocationErrors = []struct{ words, limit string }{
	{"java.lang.OutOfMemoryError", "-Xmx"},
	{"insufficient memory for the Java Runtime", "-Xmx"},
	{"heap out of memory", "--max-old-space-size"}, // Node
	{"MemoryError", ""},                            // Python, NumPy, Ruby
	{"std::bad_alloc", ""},
	{"annot allocate memory", ""}, // ENOMEM, in the C library's words and in Go's
	{"runtime: out of memory", ""},
	{"memory allocation of ", ""}, // Rust
	{"Out of memory!", ""},        // Perl
}

// ExplainAllocationFailure returns a reason if output shows a failed memory allocation, or "".
// total is the VM's memory in bytes, or 0 if unknown. It ignores indented lines: code in a stack
// trace.
func ExplainAllocationFailure(output string, total uint64) string {
	const room = 120
	for _, l := range applog.VisibleLines(output) {
		for _, r := range allocationErrors {
			if !strings.Contains(l, r.words) || strings.TrimLeft(l, " \t") != l {
				continue
			}
			of := ""
			if total > 0 {
				of = fmt.Sprintf(" within %d MiB", total>>20)
			}
			text := fmt.Sprintf("out of memory: the app could not allocate more%s (%s); raise MEM", of, clip.KeepStart(l, room))
			if r.limit != "" {
				text += ", and " + r.limit + " if the app sets it"
			}
			return text
		}
	}
	return ""
}
