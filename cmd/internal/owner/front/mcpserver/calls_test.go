package mcpserver

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/internal/wakeup"
)

// slowTools is a client of the tools "change", "read" and "ask". Each lasts as long as its argument name says.
type slowTools struct {
	*testing.T
	session      *mcp.ClientSession
	folder       string
	runs, active atomic.Int32
}

const (
	patient  = time.Hour
	timedOut = "context deadline exceeded"
	goesOn   = "The call failed, with code still-running"
)

// expect cancels its request after limit. more has pairs of further arguments and their values.
func (s *slowTools) expect(tool, lasts string, limit time.Duration, want string, more ...string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), limit)
	defer cancel()
	args := map[string]any{"name": lasts}
	for ; len(more) > 0; more = more[2:] {
		args[more[0]] = more[1]
	}
	res, err := s.session.CallTool(ctx, &mcp.CallToolParams{Name: tool, Arguments: args})
	got := fmt.Sprint(err)
	if err == nil {
		got = textOf(res)
	}
	if !strings.Contains(got, want) || err == nil && res.IsError == strings.HasPrefix(want, "run ") {
		s.Errorf("%s %v: want %q, got %s", tool, args, want, got)
	}
}

func (s *slowTools) expectActive(want int32) {
	s.Helper()
	synctest.Wait()
	if s.active.Load() != want {
		s.Errorf("%d calls run, want %d", s.active.Load(), want)
	}
}

var longCalls = map[string]func(*slowTools){
	"a patient client gets the result, also after a timeout": func(s *slowTools) {
		s.expect("change", "5m", patient, "run 1")
		s.expect("change", "5m", time.Minute, timedOut)
		s.expect("change", "5m", patient, "run 2")
		s.expect("change", "5m", patient, "run 3")
	},
	"repeats join until one has the result": func(s *slowTools) {
		s.expect("change", "150s", time.Minute, timedOut)
		s.expect("change", "150s", time.Minute, timedOut, "timeout_seconds", "900")
		s.expect("change", "150s", time.Minute, "run 1")
	},
	"an early answer is no success": func(s *slowTools) {
		s.expect("change", "80s", time.Minute, goesOn, "answer_within_seconds", "50")
		s.expect("change", "1s", time.Minute, "run 2")
		s.expect("change", "80s", time.Minute, "run 1", "answer_within_seconds", "50")
	},
	"a result that crosses the timeout is kept": func(s *slowTools) {
		s.expect("change", "59.99s", time.Minute, timedOut)
		s.expect("change", "59.99s", time.Second, "run 1")
		s.expect("change", "59.99s", patient, "run 2")
	},
	"any other cancellation ends the call": func(s *slowTools) {
		for _, limit := range []time.Duration{10 * time.Second, 2 * time.Minute} {
			s.expect("change", "5m", time.Minute, timedOut)
			s.expectActive(1)
			s.expect("change", "5m", limit, timedOut)
			s.expectActive(0)
		}
	},
	"a read ends with its request": func(s *slowTools) {
		s.expect("read", "5m", time.Minute, timedOut, "timeout_seconds", "900")
		s.expectActive(0)
	},
	"a kept call keeps its time limit": func(s *slowTools) {
		s.expect("change", "5m", time.Minute, timedOut, "timeout_seconds", "90")
		s.expect("change", "5m", patient, "code timed-out")
	},
	"equal calls that start together both run": func(s *slowTools) {
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { s.expect("change", "5m", patient, "run 1") })
		s.expectActive(1)
		s.expect("change", "5m", patient, "run 2")
	},
	"a request that was given up silently does not take the result": func(s *slowTools) {
		var first sync.WaitGroup
		first.Go(func() { s.expect("change", "5m", patient, "run 1") })
		time.Sleep(time.Minute)
		s.expect("change", "5m", time.Minute, goesOn, "answer_within_seconds", "50")
		first.Wait()
		s.expect("change", "5m", time.Second, "run 1")
	},
	"a result from before another change is no success": func(s *slowTools) {
		s.expect("change", "90s", time.Minute, timedOut)
		s.expect("change", "1s", patient, "run 2")
		s.expect("change", "90s", patient, "may be outdated")
		s.expect("change", "90s", patient, "run 3")
	},
	"calls that begin together do not outdate each other": func(s *slowTools) {
		var both sync.WaitGroup
		for _, lasts := range []string{"80s", "90s"} {
			both.Go(func() { s.expect("change", lasts, time.Minute, goesOn, "answer_within_seconds", "50") })
			synctest.Wait()
		}
		both.Wait()
		s.expect("change", "80s", patient, "run 1")
		s.expect("change", "90s", patient, "run 2")
	},
	"a result from before an edit is no success": func(s *slowTools) {
		s.expect("change", "90s", time.Minute, goesOn, "answer_within_seconds", "50")
		must(s.T, os.WriteFile(filepath.Join(s.folder, "Formfile"), nil, 0o600))
		s.expect("change", "90s", patient, "may be outdated")
	},
	"the repeat asks the person": func(s *slowTools) {
		s.expect("ask", "90s", time.Minute, timedOut)
		s.expect("ask", "90s", time.Minute, agreed)
	},
	"few calls are kept, and not for ever": func(s *slowTools) {
		for n := range maxKeptCalls {
			s.expect("change", fmt.Sprint(300+n, "s"), patient, goesOn, "answer_within_seconds", "1")
		}
		s.expect("change", "2s", patient, "run 33", "answer_within_seconds", "1")
		s.expect("change", "9m", time.Minute, timedOut)
		s.expectActive(maxKeptCalls)
		time.Sleep(resultLifetime)
		s.expect("change", "300s", time.Second, `run 1"`)
		time.Sleep(changeTimeout)
		s.expect("change", "301s", patient, "run 35")
	},
	"a kept call ends with the server": func(s *slowTools) { s.expect("change", "5m", time.Minute, timedOut) },
}

func TestLongCalls(t *testing.T) {
	for name, play := range longCalls {
		for _, protocol := range []string{"", "2025-06-18"} {
			t.Run(name+" "+protocol, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := &slowTools{T: t, folder: t.TempDir()}
					var played time.Time
					t.Cleanup(func() {
						s.expectActive(0)
						if time.Since(played) > 0 {
							t.Errorf("the server took %v to end", time.Since(played))
						}
					})
					s.session = connect(t, protocol, &mcp.ClientOptions{
						ElicitationHandler: func(context.Context, *mcp.ElicitRequest) (*mcp.ElicitResult, error) { return ticked, nil },
					}, s.addTo)
					play(s)
					synctest.Wait()
					played = time.Now()
				})
			})
		}
	}
}

func (s *slowTools) addTo(server *Server) {
	server.cfg.Folder = s.folder
	for name, e := range map[string]effect{"change": changes, "read": reads, "ask": destroys} {
		newTool(server, name, e, nil, "", func(ctx context.Context, in shipInput) (outcome, error) {
			s.active.Add(1)
			defer s.active.Add(-1)
			out := outcome{result: fmt.Sprint("run ", s.runs.Add(1))}
			if e == destroys {
				out = outcome{proposal: &proposal{question: "Really?"}}
			}
			lasts, err := time.ParseDuration(in.Name)
			if !wakeup.Sleep(ctx, lasts) {
				return outcome{}, ctx.Err()
			}
			return out, err
		}).add()
	}
}
