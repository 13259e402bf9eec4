package archtest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// The linker drops unused methods only if no reachable code looks up a method by a variable name. One such
// function makes form 12 MB larger. So form executes no text/template or html/template, sets no template in cobra,
// and embeds no reflect.Type in a struct. The tag grpcnotrace leaves out the templates of gRPC, which BuildKit
// imports. A plain go install lacks the tag, and gives a larger program that works the same.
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
