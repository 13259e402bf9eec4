// Command typednil finds nil pointers that are converted to interfaces, which are then not nil:
//
//	func open() (net.Conn, error) {
//		return openShim() // returns (*lineConn, error)
//	}
//
// When openShim fails, the caller of open gets a non-nil net.Conn that panics when it is closed.
// Go's compiler, vet and staticcheck accept this.
//
//	go vet -vettool=$(which typednil) ./...
package main

import "golang.org/x/tools/go/analysis/unitchecker"

func main() { unitchecker.Main(analyzer) }
