package diagnose

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestExplainAllocationFailure(t *testing.T) {
	for _, tc := range []struct{ name, output, want string }{
		{"Python", "Traceback (most recent call last):\n  File \"<string>\", line 1, in <module>\nMemoryError\n",
			"out of memory: the app could not allocate more within 256 MiB (MemoryError); raise MEM"},
		{"NumPy", "numpy.core._exceptions._ArrayMemoryError: Unable to allocate 8.00 GiB for an array with shape (1073741824,) and data type int64\n",
			"out of memory: the app could not allocate more within 256 MiB (numpy.core._exceptions._ArrayMemoryError: Unable to allocate 8.00 GiB for an array with shape (1073741824,) and data…); raise MEM"},
		{"C++", "terminate called after throwing an instance of 'std::bad_alloc'\n  what():  std::bad_alloc\n",
			"out of memory: the app could not allocate more within 256 MiB (terminate called after throwing an instance of 'std::bad_alloc'); raise MEM"},
		{"the C library", "starting\nsh: 1: Cannot fork: Cannot allocate memory\n",
			"out of memory: the app could not allocate more within 256 MiB (sh: 1: Cannot fork: Cannot allocate memory); raise MEM"},
		{"Java", "Exception in thread \"main\" java.lang.OutOfMemoryError: Java heap space\n\tat Main.main(Main.java:5)\n",
			"out of memory: the app could not allocate more within 256 MiB (Exception in thread \"main\" java.lang.OutOfMemoryError: Java heap space); raise MEM, and -Xmx if the app sets it"},
		{"Node", "<--- Last few GCs --->\n\nFATAL ERROR: Reached heap limit Allocation failed - JavaScript heap out of memory\n----- Native stack trace -----\n 1: 0xb8d\n",
			"out of memory: the app could not allocate more within 256 MiB (FATAL ERROR: Reached heap limit Allocation failed - JavaScript heap out of memory); raise MEM, and --max-old-space-size if the app sets it"},
		{"a line of code", "Traceback (most recent call last):\n    except MemoryError:\nNameError: name 'x' is not defined\n", ""},
		{"PHP's own limit", "PHP Fatal error:  Allowed memory size of 134217728 bytes exhausted\n", ""},
		{"nothing", "", ""},
	} {
		got := ExplainAllocationFailure(tc.output, 256<<20)
		if got != tc.want || len(got) > guestwire.MaxReason-len(" (next start in 30s)") {
			t.Errorf("%s: %q (%d bytes), want %q", tc.name, got, len(got), tc.want)
		}
	}
	if got := ExplainAllocationFailure("MemoryError", 0); strings.Contains(got, " of ") && strings.Contains(got, "MiB") {
		t.Errorf("the explanation names a memory size although the size is unknown: %q", got)
	}
}
