package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/live"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

// Real hosts in virtual time need a testing/synctest bubble. A bubble needs a test, and a test
// exits its process. The run therefore happens in a child process, a hidden command of this
// program. The child writes one line with the result to liveResult, followed by the recording. It
// stops when its standard input closes, and ignores interrupts from the terminal.
const (
	liveVerb   = "play"
	liveResult = 3 // a file descriptor
	// maxLiveResult is larger than any result.
	maxLiveResult = 1 << 20
	// liveStopTimeout is longer than a run needs to stop.
	liveStopTimeout = time.Minute
)

func newSimPlayCommand() *cobra.Command {
	var f simFlags
	var only string
	cmd := &cobra.Command{
		Use: liveVerb + " SCENARIO", Short: "run the child process of tier live", Hidden: true, Args: argsBetween(1, 1, "SCENARIO"),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := f.loadPlan(cmd, args[0])
			if err != nil {
				return err
			}
			keep, err := parseStepList(only, len(p.Steps))
			if err != nil {
				return err
			}
			p = p.Only(keep)
			out := os.NewFile(liveResult, "result")
			ctx := untilEOF(cmd.Context(), cmd.InOrStdin())
			os.Args = os.Args[:1] // package testing parses os.Args
			all := func(string, string) (bool, error) { return true, nil }
			testing.Main(all, []testing.InternalTest{{Name: p.Name, F: func(t *testing.T) {
				r := live.Play(ctx, t, p)
				if err := errors.Join(json.NewEncoder(out).Encode(r), r.Recording.Write(out)); err != nil {
					t.Error(err)
				}
			}}}, nil, nil)
			return errors.New("unreachable: testing has ended the process")
		},
	}
	cmd.Flags().IntVar(&f.nodes, "nodes", 0, "")
	cmd.Flags().Uint64Var(&f.seed, "seed", 0, "")
	cmd.Flags().DurationVar(&f.span, "for", 0, "")
	cmd.Flags().StringVar(&only, "only", "none", "")
	return cmd
}

// untilEOF returns a context that also ends at EOF on in. liveStopTimeout later, it exits the
// process. It also makes the process ignore interrupts.
func untilEOF(ctx context.Context, in io.Reader) context.Context {
	signal.Ignore(os.Interrupt)
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		_, _ = io.Copy(io.Discard, in) // a read error counts as EOF
		cancel()
		time.AfterFunc(liveStopTimeout, func() { os.Exit(int(api.ExitFailed)) })
	}()
	return ctx
}

func (a *app) runLive(ctx context.Context, p *scenario.Plan, f *simFlags) error {
	if err := live.Refuses(p); err != nil {
		return unsupportedTierError(p, err)
	}
	r, err := playLive(ctx, p, f.span)
	if err != nil {
		return err
	}
	if err := f.writeRecording(r.Recording); err != nil {
		return err
	}
	line := fmt.Sprintf("seed=%d nodes=%d steps=%d virtual=%v tier=%s", r.Seed, r.Nodes, r.Steps, r.Virtual, r.Tier)
	if err := a.reportSimulation(r, r.Cut, line, r.Notes, r.Bad); err != nil || len(r.Bad) == 0 {
		return cmp.Or(err, ctx.Err())
	}
	return usererr.Errorf(api.ExitFailed, "%s: %d broken", r.Scenario, len(r.Bad)).
		Hint("the same seed may pass next time, because the hosts in this tier are real")
}

func playLive(ctx context.Context, p *scenario.Plan, span time.Duration) (*live.Result, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	result, theirs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { _ = result.Close() }() // read-only
	keep := lists.Join(p.Steps, ",", func(s scenario.Step) string { return strconv.Itoa(s.N) })
	c := exec.Command(exe, "sim", liveVerb, p.Name,
		"--nodes", strconv.Itoa(p.Nodes), "--seed", strconv.FormatUint(p.Seed, 10),
		"--for", span.String(), "--only", cmp.Or(keep, "none"))
	c.Args[0] = os.Args[0]
	c.Env = append(os.Environ(), "GOGC=400") // most allocations are short-lived
	c.ExtraFiles = []*os.File{theirs}
	var output bytes.Buffer
	c.Stdout, c.Stderr = &output, &output
	in, err := c.StdinPipe()
	if err == nil {
		err = c.Start()
	}
	if err = errors.Join(err, theirs.Close()); err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = in.Close() })() // Wait closes it too
	r, rerr := readLive(result)
	if err = c.Wait(); err != nil {
		return nil, fmt.Errorf("child process of tier live: %w: %s", err, output.Bytes()[max(0, output.Len()-4096):])
	}
	if rerr != nil {
		return nil, fmt.Errorf("child process of tier live: %w", rerr)
	}
	return r, nil
}

// readLive reads the child's output to its end.
func readLive(from io.Reader) (*live.Result, error) {
	in := bufio.NewReaderSize(from, maxLiveResult)
	raw, err := in.ReadSlice('\n')
	if err == nil {
		r := new(live.Result)
		if err = json.Unmarshal(raw, r); err == nil {
			if r.Recording, err = record.Read(in); err == nil {
				return r, nil
			}
		}
	}
	_, cerr := io.Copy(io.Discard, in) // so that the child does not block on a write
	return nil, errors.Join(err, cerr)
}
