// Package panics stops a panic in one request from ending the process. A node serves many users,
// and a member could otherwise crash it remotely.
//
// Every goroutine or call that serves one request, stream, message, datagram or connection of
// another party defers [Contain]. After a panic only that request fails. A program's main loops
// (deciding what runs here, keeping the state log, accepting connections) do not defer it. A panic
// there leaves unknown state, so it ends the process, and the supervisor restarts it from disk.
//
// A contained function must release its locks with defer. Otherwise a panic would leave them
// locked, and a hung process is worse than a crashed one.
package panics

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// Kind is the kind of request that was being served.
type Kind string

const (
	Stream Kind = "stream" // a connection or stream of a peer, a client or a guest
	HTTP   Kind = "http"
	Gossip Kind = "gossip"
	DNS    Kind = "dns"
	Packet Kind = "packet" // a datagram of the mesh or a frame of a guest
	Guest  Kind = "guest"  // a message between a guest's agent and its host
)

var (
	logger atomic.Pointer[slog.Logger]

	mu     sync.Mutex
	counts = map[Kind]uint64{}
)

// LogTo sets the logger for contained panics. The default is slog.Default.
func LogTo(l *slog.Logger) { logger.Store(l) }

// Counts returns the number of contained panics since the process started, by kind.
func Counts() map[Kind]uint64 {
	mu.Lock()
	defer mu.Unlock()
	return maps.Clone(counts)
}

// Contain must be deferred by a function that serves one request. It recovers a panic, logs it with
// its stack, and counts it. It then calls after, unless that is nil, with an error for the panic,
// so that the function can close its resources or return the error. It also contains a panic in
// after.
//
//	defer panics.Contain(panics.Stream, func(error) { stream.Reset() })
func Contain(kind Kind, after func(error)) {
	if p := recover(); p != nil {
		err := Report(kind, p)
		if after != nil {
			defer Contain(kind, nil)
			after(err)
		}
	}
}

// Report logs and counts a panic that the caller has recovered in order to inspect its value. It
// returns the error to send to the requester.
func Report(kind Kind, recovered any) error {
	mu.Lock()
	counts[kind]++
	mu.Unlock()
	l := logger.Load()
	if l == nil {
		l = slog.Default()
	}
	l.Error("recovered from a panic in a request", "in", string(kind), "panic", fmt.Sprint(recovered), "stack", string(debug.Stack()))
	return errors.New("internal error in the server; its log has the details")
}

// Contained wraps f so that it returns a panic as an error. Use it for the goroutines of an
// errgroup that serve one request.
func Contained(kind Kind, f func() error) func() error {
	return func() (err error) {
		defer Contain(kind, func(e error) { err = e })
		return f()
	}
}
