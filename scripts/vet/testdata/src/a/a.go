// Package a has one function for each way in which a pointer does, or does not,
// become an interface that hides nil.
package a

import (
	"errors"
	"io"
	"os"
)

type conn struct{}

func (*conn) Close() error { return nil }

func dial() (*conn, error) { return nil, errors.New("refused") }
func maybe(b bool) *conn {
	if b {
		return nil
	}
	return &conn{}
}
func always() *conn { return &conn{} }

// This pattern crashed formd.
func forwarded() (io.Closer, error) {
	return dial() // want `\*conn becomes a io.Closer that is not nil: the call's error is not checked`
}

func unchecked() (io.Closer, error) {
	c, err := dial()
	return c, err // want `the call's error is not checked`
}

func assigned() error {
	var c io.Closer
	c, err := dial() // want `the call's error is not checked`
	if c != nil {
		c.Close()
	}
	return err
}

type holder struct{ c io.Closer }

func kept(h *holder) (err error) {
	h.c, err = dial() // want `the call's error is not checked`
	return err
}

func declared(b bool) io.Closer {
	var c *conn
	if b {
		c = &conn{}
	}
	return c // want `it is nil`
}

func found(m map[string]*conn) io.Closer {
	return m["a"] // want `the map may have no such entry`
}

func asserted(v any) io.Closer {
	c, _ := v.(*conn)
	return c // want `its ok is not checked`
}

func ownFunction() io.Closer {
	return maybe(true) // want `maybe may return nil`
}

func shared(do func(func())) io.Closer {
	var c *conn
	do(func() { c = &conn{} })
	return c // want `nothing may have been assigned to it`
}

type problems []string

func (problems) Error() string { return "" }

func noProblems(b bool) error {
	var p problems
	if b {
		p = append(p, "b")
	}
	return p // want `problems becomes a error that is not nil`
}

// Correct code, which must cause no report.

func checked() (io.Closer, error) {
	c, err := dial()
	if err != nil {
		return nil, err
	}
	return c, nil
}

func again() (io.Closer, error) {
	c, err := dial()
	if err != nil {
		if other, err2 := dial(); err2 == nil {
			c, err = other, nil
		}
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

func foundAndChecked(m map[string]*conn) io.Closer {
	if c, ok := m["a"]; ok {
		return c
	}
	if c := m["b"]; c != nil {
		return c
	}
	return nil
}

func fatal() io.Closer {
	c, err := dial()
	if err != nil {
		os.Exit(1)
	}
	return c
}

func named() (c io.Closer, err error) {
	defer func() { err = errors.Join(err, nil) }()
	opened, err := dial()
	if err != nil {
		return nil, err
	}
	return opened, nil
}

type rules []string

func (rules) Close() error { return nil }

func noRules() io.Closer { return rules(nil) }

type problem struct{}

func (*problem) Error() string { return "" }

func unwrapped(err error) error {
	var p *problem
	if errors.As(err, &p) {
		return p
	}
	return err
}

func constructor() io.Closer       { return always() }
func parameter(c *conn) io.Closer  { return c }
func printed() any                 { return maybe(true) }
func wrapped() (holder, io.Closer) { return holder{}, &conn{} }
