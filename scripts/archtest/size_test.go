package archtest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// One function that looks up a method by a variable name makes form 12 MB larger (decision 82).
func TestTheLinkerDropsUnusedMethodsOfForm(t *testing.T) {
	testtier.NeedSlow(t)
	out, err := exec.Command("go", "build", "-tags=grpcnotrace", "-ldflags=-s -w -dumpdep", "-o", os.DevNull, "../../cmd/form").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "-> main.main") {
		t.Fatalf("the linker has not listed what it keeps: %v\n%.2000s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "<ReflectMethod>") {
			t.Fatalf("the linker keeps every exported method, because of: %s", line)
		}
	}
}
