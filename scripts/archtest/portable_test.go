package archtest

import (
	"os"
	"testing"

	gopackages "golang.org/x/tools/go/packages"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// form needs neither cgo nor Linux. The test checks the types of form and of all its dependencies
// from source, which is much quicker than compiling them for another system.
func TestFormIsValidForMacOS(t *testing.T) {
	testtier.NeedSlow(t)
	all, err := gopackages.Load(&gopackages.Config{
		Dir: "../..", Tests: true, Env: append(os.Environ(), "CGO_ENABLED=0", "GOOS=darwin", "GOARCH=arm64"),
		Mode: gopackages.NeedName | gopackages.NeedImports | gopackages.NeedDeps | gopackages.NeedTypes,
	}, "./cmd/form")
	if err != nil || len(all) == 0 {
		t.Fatalf("%d packages were loaded: %v", len(all), err)
	}
	for p := range gopackages.Postorder(all) {
		for _, err := range p.Errors {
			t.Error(err)
		}
	}
}
