// Command assemble builds the files of the default base in a folder. It compiles quickly, so set-up
// runs it while form is still compiling. form then stores the files:
//
//	assemble DIR && form base build --assembled DIR
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/formthefog/formation/fogvm/build/base"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: assemble DIR")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	a, err := base.Assemble(ctx, base.Options{Out: os.Stderr}, os.Args[1])
	if err == nil {
		err = a.Save(os.Args[1])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}
