package guest

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/formthefog/formation/fogvm/guestwire"
)

type offeredText struct {
	*strings.Reader
	invited bool
}

func (o *offeredText) Invite() { o.invited = true }

func (o *offeredText) Peek(<-chan struct{}) []byte {
	start := make([]byte, min(o.Size(), guestwire.MaxOffer))
	n, _ := o.ReadAt(start, 0) // the only error is the end
	return start[:n]
}

func TestOfferedInputIsConsumedOnlyIfTheCommandReads(t *testing.T) {
	long := strings.Repeat("0123456789", 50_000)
	for _, tt := range []struct {
		script, input, output string
		left                  bool
	}{
		{script: "cat", input: long, output: long},
		{script: "cat", input: "short", output: "short"},
		{script: "cat; echo ended", output: "ended\n"},
		{script: "sleep 0.1; echo ran", input: long, output: "ran\n", left: true},
		{script: "exec <&-; sleep 0.1", input: long, left: true},
	} {
		t.Run(tt.script, func(t *testing.T) {
			client, ended := execRequestOn(t, guestwire.ExecRequest{Argv: []string{"sh", "-c", tt.script}, OfferStdin: true})
			in := &offeredText{Reader: strings.NewReader(tt.input)}
			var out strings.Builder
			code, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Offer: in, Stdout: &out, Stderr: io.Discard})
			awaitClosed(t, "the session", ended)
			if err != nil || code != 0 || out.String() != tt.output || !in.invited || tt.left && in.Len() != len(tt.input) {
				t.Errorf("exit %d, %v, output %.20q, invited %v", code, err, out.String(), in.invited)
			}
		})
	}
}

func TestInputThatBreaksOffIsAnError(t *testing.T) {
	broken := errors.New("input/output error")
	for start, want := range map[string]error{"half a dump": broken, "": nil} {
		t.Run(start, func(t *testing.T) { // two agents at once would reap each other's children
			client, ended := execRequestOn(t, guestwire.ExecRequest{Argv: []string{"cat"}})
			in := io.MultiReader(strings.NewReader(start), iotest.ErrReader(broken))
			_, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Stdin: in, Stdout: io.Discard, Stderr: io.Discard})
			awaitClosed(t, "the session", ended)
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
}
