package process

import "testing"

func TestHowAProgramStarts(t *testing.T) {
	skipUnlessRoot(t)
	procs := startReaper(t)
	const script = `timeout --foreground 0.2 cat; echo read=$?; if [ -t 0 ] && [ -t 1 ]; then echo terminal; fi; exit`
	for want, c := range map[string]Command{
		"read=0\n":             {},
		"read=124\n":           {OpenInput: true},
		"read=124\nterminal\n": {OwnTerminal: true},
		"/bin/sh /bin/sh -c\n": {Launcher: []string{"/bin/sh", "-c", `echo $0 $1 $2`}},
	} {
		c.Argv, c.Dir, c.As = []string{"/bin/sh", "-c", script}, "/", currentAccount()
		if got, code, err := procs.RunForOutput(t.Context(), c); got != want || code != 0 || err != nil {
			t.Errorf("got %q, code %d, %v; want %q", got, code, err, want)
		}
	}
}
