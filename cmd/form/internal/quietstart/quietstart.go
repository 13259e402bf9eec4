// Package quietstart keeps Bubble Tea 1, which draws the prompts, from querying the terminal when form starts. That
// query swallows what the user has typed or pasted ahead, and waits five seconds for a terminal that does not answer.
//
// Bubble Tea asks in an init function, unless the terminal is dumb. Go initialises packages in the order of their
// paths, as far as their imports allow. So this package runs before github.com/muesli/termenv, which Bubble Tea needs,
// as long as it imports only os.
package quietstart

import "os"

var (
	term, had = os.LookupEnv("TERM")
	errHide   = os.Setenv("TERM", "dumb")
)

// End gives TERM its value back. The program must call it before it reads that variable or starts another program.
func End() error {
	switch {
	case errHide != nil:
		return errHide
	case had:
		return os.Setenv("TERM", term)
	}
	return os.Unsetenv("TERM")
}
