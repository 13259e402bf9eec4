package ownerstream

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// echoGuest allows each request that Server does, and returns what it is sent.
type echoGuest struct {
	*custodytest.World
	Server
	view atomic.Pointer[crdt.View]
}

func newEchoGuest(t *testing.T) *echoGuest {
	g := &echoGuest{World: custodytest.New(t, run.ConfidentialOn)}
	for name, scope := range map[string]string{"reader": crdt.ScopeRead, "shell": crdt.ScopeShell + "db", "other shell": crdt.ScopeShell + "web", "ci": crdt.ScopeDeploy + "db"} {
		scopes, err := crdt.NewScopes(scope)
		g.Must(err)
		g.Apply(g.Author.SetDevice(crdt.Device{Key: custodytest.Key(name), May: scopes}))
	}
	g.view.Store(g.State.View())
	g.Server = Server{Identity: g.InstanceKey().Identity(), Instance: g.World.Instance, View: g.view.Load,
		Open: func(context.Context, Request) (func(*tls.Conn), error) {
			return func(c *tls.Conn) { _, _ = io.Copy(c, c) }, nil // the client checks the result
		}}
	return g
}

func (g *echoGuest) open(key string, r Request) (*tls.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	g.Must(err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	g.Must(err)
	g.Cleanup(func() { client.Close() })
	server, err := l.Accept()
	g.Must(err)
	s := g.Server
	go func() { _ = s.Serve(g.Context(), server) }() // the client gets the error
	return Open(g.Context(), client, custodytest.PrivateKey(key), g.Spec().Grant.Key, r)
}

func TestEachKeyGetsWhatItsScopesAllow(t *testing.T) {
	g := newEchoGuest(t)
	exec := &guestwire.ExecRequest{Argv: []string{"id"}}
	requests := map[string]Request{"exec": {Exec: exec}, "port": {Port: 22}, "logs": {Logs: &LogOptions{}}, "status": {Status: true}, "mixed": {Exec: exec, Status: true}}
	const all = "exec port logs status mixed"
	for key, allowed := range map[string]string{"owner": all, "shell": all, "reader": "logs status", "ci": "logs status", "other shell": "", "n1": ""} {
		for name, r := range requests {
			if _, err := g.open(key, r); (err == nil) != strings.Contains(allowed, name) {
				t.Errorf("%s by %s: %v", name, key, err)
			}
		}
	}
}

func TestAStreamCarriesBytesAndTheirEnd(t *testing.T) {
	g := newEchoGuest(t)
	c, err := g.open("owner", Request{Port: 80})
	g.Must(err)
	_, err = io.WriteString(c, "hello")
	g.Must(errors.Join(err, c.CloseWrite()))
	if got, err := io.ReadAll(c); string(got) != "hello" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

func TestAHostCannotPoseAsTheGuestOrSwapReplicas(t *testing.T) {
	g := newEchoGuest(t)
	if _, err := g.open("owner", Request{Slot: 1, Status: true}); err == nil || !strings.Contains(err.Error(), "replica 0 instead of 1") {
		t.Errorf("another replica: %v", err)
	}
	g.Identity = custodytest.PrivateKey("n1")
	if _, err := g.open("owner", Request{Status: true}); !errors.Is(err, ErrImpostor) {
		t.Errorf("the host: %v", err)
	}
}

func TestALockedGuestShutsItsOwnerOut(t *testing.T) {
	g := newEchoGuest(t)
	g.Locked = true
	exec := &guestwire.ExecRequest{Argv: []string{"id"}}
	for _, r := range []Request{{Exec: exec}, {Port: 22}, {Logs: &LogOptions{}}, {Exec: exec, Status: true}} {
		if _, err := g.open("owner", r); err == nil || !strings.Contains(err.Error(), "locked") {
			t.Errorf("%+v: %v", r, err)
		}
	}
	for key, allowed := range map[string]bool{"owner": true, "ci": true, "n1": false} {
		if _, err := g.open(key, Request{Status: true}); (err == nil) != allowed {
			t.Errorf("the status for %s: %v", key, err)
		}
	}
}

func TestAStreamEndsWhenItsKeyIsRemoved(t *testing.T) {
	g := newEchoGuest(t)
	c, err := g.open("shell", Request{Port: 22})
	g.Must(err)
	g.Apply(g.Author.RemoveDevice(custodytest.Key("shell")))
	g.view.Store(g.State.View())
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("the stream goes on")
	}
}
