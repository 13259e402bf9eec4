package e2bserver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	maxAnswer    = 32 << 20 // bytes of a guest's events that one call keeps in memory
	minEventSize = 256      // an empty event needs memory too
	keepAlive    = 30 * time.Second
	healthRoute  = "GET /health"
)

// envdRoutes are those of envd, E2B's program in a guest. They need a sandbox's token.
var envdRoutes = map[string]handler{
	healthRoute: func(r *request) error {
		r.box.AutoResume = false // a question must not change its answer
		return r.answer(http.StatusNoContent, nil, r.call(sandboxwire.Call{Op: sandboxwire.Commands}, nil, nil))
	},
	"GET /files":                          downloadFile,
	"POST /files":                         uploadFiles,
	"POST /filesystem.Filesystem/Stat":    onPath(sandboxwire.Stat),
	"POST /filesystem.Filesystem/MakeDir": onPath(sandboxwire.MakeDir),
	"POST /filesystem.Filesystem/Remove":  onPath(sandboxwire.Remove),
	"POST /filesystem.Filesystem/Move": withBody(func(r *request, b struct{ Source, Destination string }) error {
		return r.relay(sandboxwire.Call{Op: sandboxwire.Move, Path: b.Source, Target: b.Destination}, nil)
	}),
	"POST /filesystem.Filesystem/ListDir": withBody(func(r *request, b struct {
		Path  string
		Depth int
	}) error {
		return r.relayList(sandboxwire.Call{Op: sandboxwire.List, Path: b.Path, Number: b.Depth}, "entries", func(e sandboxwire.Event) any { return e.Entry })
	}),
	"POST /process.Process/List": withBody(func(r *request, _ struct{}) error {
		return r.relayList(sandboxwire.Call{Op: sandboxwire.Commands}, "processes", func(e sandboxwire.Event) any {
			return object{"pid": e.PID, "config": e.Command}
		})
	}),
	"POST /process.Process/Start":      withBody(startCommand),
	"POST /process.Process/Connect":    onCommand(sandboxwire.Attach),
	"POST /process.Process/Update":     onCommand(sandboxwire.Resize),
	"POST /process.Process/SendInput":  onCommand(sandboxwire.Input),
	"POST /process.Process/CloseStdin": onCommand(sandboxwire.CloseInput),
	"POST /process.Process/SendSignal": onCommand(sandboxwire.Signal),
}

func (r *request) call(call sandboxwire.Call, body io.Reader, handle func(sandboxwire.Event) error) error {
	if err := r.requireRunning(); err != nil {
		return err
	}
	call.User, _, _ = r.BasicAuth()
	if r.URL.Path == "/files" {
		call.User = r.URL.Query().Get("username") // a signature covers only this one
	}
	return r.box.Call(r.ctx, r.c, call, body, handle)
}

// relay answers a call whose result is at most one entry.
func (r *request) relay(call sandboxwire.Call, body io.Reader) error {
	result := object{}
	return r.answer(http.StatusOK, result, r.call(call, body, func(e sandboxwire.Event) error {
		result["entry"] = e.Entry
		return nil
	}))
}

func (r *request) relayList(call sandboxwire.Call, field string, convert func(sandboxwire.Event) any) error {
	list := &boundedList{}
	err := r.call(call, nil, func(e sandboxwire.Event) error { return list.add(e, convert(e)) })
	return r.answer(http.StatusOK, object{field: list.items}, err)
}

type boundedList struct {
	items []any
	size  int
}

func (l *boundedList) add(from sandboxwire.Event, item any) error {
	if l.size += max(from.Size, minEventSize); l.size > maxAnswer {
		return sandboxwire.Invalid.Errorf("the sandbox's answer is larger than %d MiB; ask for fewer files at once", maxAnswer>>20)
	}
	l.items = append(l.items, item)
	return nil
}

func onPath(op sandboxwire.Op) handler {
	return withBody(func(r *request, b struct{ Path string }) error {
		return r.relay(sandboxwire.Call{Op: op, Path: b.Path}, nil)
	})
}

type terminal struct{ Size struct{ Rows, Cols uint16 } }

func (t *terminal) toSize() *guestwire.WindowSize {
	if t == nil {
		return nil
	}
	return &guestwire.WindowSize{Rows: t.Size.Rows, Cols: t.Size.Cols}
}

var signals = map[string]int{"SIGNAL_SIGKILL": 9, "SIGNAL_SIGTERM": 15}

func onCommand(op sandboxwire.Op) handler {
	return withBody(func(r *request, b struct {
		Process struct{ PID int }
		PTY     *terminal
		Input   struct{ Stdin, PTY []byte }
		Signal  string
	}) error {
		call := sandboxwire.Call{Op: op, PID: b.Process.PID, Terminal: b.PTY.toSize(), Number: signals[b.Signal]}
		if op == sandboxwire.Attach {
			return r.followCommand(call)
		} else if op == sandboxwire.Signal && call.Number == 0 {
			return refuse(fmt.Sprintf("the signal %.40q", b.Signal))
		}
		return r.relay(call, bytes.NewReader(append(b.Input.Stdin, b.Input.PTY...)))
	})
}

func startCommand(r *request, b struct {
	Process sandboxwire.Command
	PTY     *terminal
	Stdin   *bool
}) error {
	millis, err := strconv.ParseUint(cmp.Or(r.Header.Get("Connect-Timeout-Ms"), "0"), 10, 40)
	if err != nil {
		return sandboxwire.Invalid.Errorf("Connect-Timeout-Ms: %.100v", err)
	} else if err := checkVariables(b.Process.Env); err != nil {
		return err
	}
	return r.followCommand(sandboxwire.Call{
		Op: sandboxwire.Start, Command: b.Process, Terminal: b.PTY.toSize(), Stdin: !isFalse(b.Stdin), Timeout: time.Duration(millis) * time.Millisecond,
	})
}

// followCommand streams a command's events until it ends.
func (r *request) followCommand(call sandboxwire.Call) error {
	var mu sync.Mutex
	send := func(kind string, fields object) error {
		mu.Lock()
		defer mu.Unlock()
		return r.sendMessage(0, object{"event": object{kind: fields}})
	}
	var pinging sync.WaitGroup
	running, stop := context.WithCancel(r.ctx)
	defer stop()
	output, exit := "", -1
	err := r.call(call, nil, func(e sandboxwire.Event) error {
		switch {
		case output == "":
			output = "stdout"
			if e.Terminal {
				output = "pty"
			}
			pinging.Go(func() { // clients give up on a silent answer
				for wakeup.Sleep(running, keepAlive) && send("keepalive", object{}) == nil {
				}
			})
			return send("start", object{"pid": e.PID})
		case e.Exit != nil:
			exit = *e.Exit
			return nil
		case e.Stderr != nil:
			return send("data", object{"stderr": e.Stderr})
		}
		return send("data", object{output: e.Stdout})
	})
	stop()
	pinging.Wait()
	if (err != nil || exit > 128) && errors.Is(r.findSandbox(), sandbox.ErrNotFound) { // a guest that shuts down signals its commands
		return sandboxwire.Unavailable.Errorf("the sandbox was killed or reached its end of life before the command ended")
	} else if err != nil {
		return err
	}
	end := object{"exitCode": exit, "exited": true, "status": fmt.Sprint("exit status ", exit)}
	if exit != 0 {
		end["error"] = end["status"]
	}
	return cmp.Or(send("end", end), r.sendMessage(lastMessage, object{}))
}
