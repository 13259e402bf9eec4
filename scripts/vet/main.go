// Command vet has the checks of go vet, and the checks squeezed and typednil. One tool for all lets go vet read
// the dependencies only once:
//
//	go vet -vettool=.cache/bin/vet ./...
//
// typednil finds nil pointers that are converted to interfaces, which are then not nil:
//
//	func open() (net.Conn, error) {
//		return openShim() // returns (*lineConn, error)
//	}
//
// When openShim fails, the caller of open gets a non-nil net.Conn that panics when it is closed.
// Go's compiler, vet and staticcheck accept this.
package main

import (
	"slices"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/suite/vet"
	"golang.org/x/tools/go/analysis/unitchecker"
)

func main() {
	// The suite is newer than Go's own vet, which does not have scannererr.
	checks := slices.DeleteFunc(vet.Suite, func(a *analysis.Analyzer) bool { return a.Name == "scannererr" })
	unitchecker.Main(append(checks, analyzer, squeezed)...)
}
