// Package route has the kinds of calls that the console's pages can make. A package that serves a
// page returns a list of Routes, and package console checks access before them.
//
// Guarantees: a route's input is decoded strictly, and a route has no access to HTTP. So it cannot
// bypass that check, set a cookie or send anything but JSON.
package route

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"reflect"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Kind says how a page calls a route, and whether a read-only console allows it.
type Kind string

// The kinds of routes.
const (
	KindRead     Kind = "read"     // changes nothing, and returns one result
	KindStream   Kind = "stream"   // changes nothing, and sends results until the page closes it
	KindAction   Kind = "action"   // may sign; the page sees its progress, and it goes on if the page closes
	KindTerminal Kind = "terminal" // carries bytes to and from a guest
)

// Changes reports whether routes of this kind can change anything.
func (k Kind) Changes() bool { return k != KindRead && k != KindStream }

// Route is one call. Only this package's functions make one.
type Route struct {
	Name    string // such as "app.restart"
	Kind    Kind
	Shared  bool         // see SharedStream
	In, Out reflect.Type // the script's types are generated from these
	Serve   func(ctx context.Context, c *client.Client, call Call) (result any, err error)
}

// Call is what a page has sent, and the way back to it.
type Call struct {
	Input    json.RawMessage
	Send     func(any) error // only for a stream
	Terminal Screen          // only for a terminal
}

// Screen is a terminal in a page. Read returns what the user types.
type Screen struct {
	io.ReadWriter
	Resized <-chan Size
}

// Size is that of a terminal, in characters.
type Size struct {
	Rows int `json:"rows"`
	Cols int `json:"cols"`
}

// None is the input or the result of a route that has none.
type None struct{}

// Read returns a route of KindRead.
func Read[In, Out any](name string, f func(context.Context, *client.Client, In) (Out, error)) Route {
	return define[In, Out](name, KindRead, func(ctx context.Context, c *client.Client, in In, _ Call) (any, error) { return f(ctx, c, in) })
}

// Action returns a route of KindAction. The page shows the progress events of f's context.
func Action[In, Out any](name string, f func(context.Context, *client.Client, In) (Out, error)) Route {
	return define[In, Out](name, KindAction, func(ctx context.Context, c *client.Client, in In, _ Call) (any, error) { return f(ctx, c, in) })
}

// Stream returns a route of KindStream. Its context ends when the page closes the stream, or when the
// connection to the swarm is lost. After an error, the page opens it again. send is safe for concurrent use.
func Stream[In, Out any](name string, f func(ctx context.Context, c *client.Client, in In, send func(Out) error) error) Route {
	return define[In, Out](name, KindStream, func(ctx context.Context, c *client.Client, in In, call Call) (any, error) {
		return nil, f(ctx, c, in, func(out Out) error { return call.Send(out) })
	})
}

// SharedStream is Stream for results that replace each other. The console runs f once for all pages, from its own
// start on. f must not change a result that it has sent.
func SharedStream[Out any](name string, f func(ctx context.Context, c *client.Client, send func(Out) error) error) Route {
	r := Stream(name, func(ctx context.Context, c *client.Client, _ None, send func(Out) error) error {
		return f(ctx, c, send)
	})
	r.Shared = true
	return r
}

// Terminal returns a route of KindTerminal. Its context ends when the page closes the terminal.
func Terminal[In, Out any](name string, f func(context.Context, *client.Client, In, Screen) (Out, error)) Route {
	return define[In, Out](name, KindTerminal, func(ctx context.Context, c *client.Client, in In, call Call) (any, error) {
		return f(ctx, c, in, call.Terminal)
	})
}

func define[In, Out any](name string, kind Kind, f func(context.Context, *client.Client, In, Call) (any, error)) Route {
	return Route{Name: name, Kind: kind, In: reflect.TypeFor[In](), Out: reflect.TypeFor[Out](),
		Serve: func(ctx context.Context, c *client.Client, call Call) (any, error) {
			var in In
			d := json.NewDecoder(bytes.NewReader(call.Input))
			d.DisallowUnknownFields()
			if err := d.Decode(&in); err != nil {
				return nil, usererr.Errorf(api.ExitUsage, "the input of %s is invalid: %w", name, err).Hint("reload the page")
			}
			return f(ctx, c, in, call)
		}}
}

// Machine has what routes need from the user's machine, besides the client. Routes read neither
// the environment nor the working directory.
type Machine struct {
	// Folder is the absolute path in which form ui started. Pages use only files below it.
	Folder string
	// Environ is the environment of form ui, as K=V. Compose files and builds may refer to it.
	Environ []string
}
