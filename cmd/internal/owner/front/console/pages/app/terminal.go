package app

import (
	"context"
	"math"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// TerminalRequest is form exec -it.
type TerminalRequest struct {
	Request
	Slot uint16     `json:"slot"`
	Argv []string   `json:"argv"`
	Size route.Size `json:"size"`
}

// Exit is the end of a terminal's program.
type Exit struct {
	Code int `json:"code"`
}

func runTerminal(ctx context.Context, c *client.Client, r TerminalRequest, screen route.Screen) (Exit, error) {
	i, err := r.Find(ctx, c)
	if err == nil {
		err = c.RequireOwner(i)
	}
	if err != nil {
		return Exit{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sizes := make(chan guestwire.WindowSize)
	go func() {
		for size := range wakeup.Values(ctx, screen.Resized) {
			wakeup.Put(ctx, sizes, windowSize(size))
		}
	}()
	code, err := guests.RunCommand(ctx, c, i, replicaOf(i, &r.Slot), guests.Command{
		Argv: r.Argv, TTY: true, Size: windowSize(r.Size),
		IO: guestwire.ExecIO{Stdin: screen, Stdout: screen, Stderr: screen, Resize: sizes},
	})
	return Exit{code}, err
}

func windowSize(s route.Size) guestwire.WindowSize {
	return guestwire.WindowSize{Rows: uint16(min(max(s.Rows, 1), math.MaxUint16)), Cols: uint16(min(max(s.Cols, 1), math.MaxUint16))}
}
