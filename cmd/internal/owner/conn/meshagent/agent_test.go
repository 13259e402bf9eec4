package meshagent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// shortDir returns a folder whose path is short enough for a socket.
func shortDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "agent-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// forged returns a statement signed by the wrong key.
func forged(t *testing.T, raw []byte, by string) []byte {
	t.Helper()
	st, err := stmt.Verify(raw, netID)
	if err != nil {
		t.Fatal(err)
	}
	st.Author = stmt.Key{}
	out, err := stmt.Sign(keyOf(by), *st)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// broken returns a statement with an invalid signature.
func broken(raw []byte) []byte {
	out := slices.Clone(raw)
	out[len(out)-1] ^= 1
	return out
}

// A node can withhold statements, but cannot add a peer.
func TestJudge(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(t *testing.T, w *world, s *NodeReport)
		want   string
		err    error
	}{
		{"an unmodified report", func(*testing.T, *world, *NodeReport) {}, "app/0@one app/1@two", nil},
		{"silence", func(_ *testing.T, _ *world, s *NodeReport) { s.Statements = nil }, "", ErrUnlisted},
		{"another root", func(_ *testing.T, _ *world, s *NodeReport) { s.Root = pub("mallory") }, "", ErrWrongRoot},
		{"an open network", func(_ *testing.T, _ *world, s *NodeReport) { s.Root = stmt.Key{} }, "", ErrWrongRoot},
		{"another network with the same root", func(_ *testing.T, _ *world, s *NodeReport) { s.Name = "another" }, "", ErrWrongRoot},
		{"a stranger's claim", func(_ *testing.T, w *world, s *NodeReport) {
			s.Statements = append(s.Statements, w.signClaim("three", 0, func(c *crdt.Claim) { c.Generation = 9 }))
		}, "app/0@one app/1@two", nil},
		{"a stranger that signed its own admission", func(t *testing.T, w *world, s *NodeReport) {
			raw, err := stmt.SignMember(keyOf("three"), netID, stmt.MemberBody{Key: pub("three"), Role: stmt.RoleNode}, nil, 1, 99)
			if err != nil {
				t.Fatal(err)
			}
			s.Statements = append(s.Statements, raw, w.signClaim("three", 0, func(c *crdt.Claim) { c.Generation = 9 }))
		}, "app/0@one app/1@two", nil},
		{"a claim in another node's name", func(t *testing.T, w *world, s *NodeReport) {
			s.Statements = append(s.Statements, broken(w.signClaim("two", 0, func(c *crdt.Claim) { c.Generation = 9 })))
		}, "app/0@one app/1@two", nil},
		{"a claim signed by another key", func(t *testing.T, w *world, s *NodeReport) {
			s.Statements = append(s.Statements, forged(t, w.signClaim("two", 0, func(c *crdt.Claim) { c.Generation = 9 }), "mallory"))
		}, "app/0@one app/1@two", nil},
		{"malformed statements", func(_ *testing.T, _ *world, s *NodeReport) {
			s.Statements = append(s.Statements, nil, []byte("{}"), make([]byte, stmt.MaxStatement+1))
		}, "app/0@one app/1@two", nil},
		{"too many statements", func(_ *testing.T, _ *world, s *NodeReport) {
			s.Statements = append(s.Statements, make([][]byte, maxStatements)...)
		}, "", errAny},
		{"a replica withheld", func(_ *testing.T, w *world, s *NodeReport) {
			s.Statements = slices.DeleteFunc(s.Statements, func(raw []byte) bool {
				st, err := stmt.Verify(raw, netID)
				return err == nil && st.Kind == stmt.KindClaim && st.Author == pub("two")
			})
		}, "app/0@one", nil},
		{"the laptop is removed", func(_ *testing.T, w *world, s *NodeReport) {
			w.submit(w.author().RemoveDevice(pub("laptop")))
			*s = w.testimony()
		}, "", ErrUnlisted},
		{"the laptop has another key", func(_ *testing.T, w *world, s *NodeReport) {
			w.submit(w.author().SetDevice(crdt.Device{Key: pub("laptop"), MeshKey: stmt.Key{5}}))
			*s = w.testimony()
		}, "", ErrUnlisted},
		{"a node is removed", func(_ *testing.T, w *world, s *NodeReport) {
			w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Revoked: true})
			*s = w.testimony()
		}, "app/0@one", nil},
		{"the instance is deleted", func(_ *testing.T, w *world, s *NodeReport) {
			w.submit(w.author().Delete(w.id))
			*s = w.testimony()
		}, "", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t)
			s := w.testimony()
			c.change(t, w, &s)
			known, err := Verify(w.identity(), w.laptop.PublicKey(), w.space, s)
			var got []string
			for _, p := range known.Peers {
				name := map[stmt.Key]string{pub("one"): "one", pub("two"): "two", pub("three"): "three"}[p.Node]
				got = append(got, fmt.Sprintf("%s/%d@%s", p.Name, p.Slot, name))
			}
			if text := strings.Join(got, " "); text != c.want {
				t.Errorf("peers %q, want %q", text, c.want)
			}
			if c.err == errAny && err == nil || c.err != errAny && !errors.Is(err, c.err) {
				t.Errorf("error %v, want %v", err, c.err)
			}
		})
	}
}

// A node that names the owner as its operator is a peer only if the owner or the root confirms it.
func TestNodesOfTheOwner(t *testing.T) {
	w := newWorld(t)
	w.admit("three", stmt.RoleNode)
	registers := map[string][]byte{}
	for _, n := range []string{"one", "two", "three"} {
		by, err := stmt.SignOperators(keyOf(n), netID, []stmt.Key{pub("olga")})
		if err != nil {
			t.Fatal(err)
		}
		key := w.guests["two"].PublicKey() // node three uses the key of two's guest
		if n != "three" {
			key = privateKey(t).PublicKey()
		}
		node := crdt.Node{Operators: by, MeshKey: stmt.Key(key)}
		state := crdt.NewState(netID, pub("root"), crdt.NewModel())
		out, err := crdt.NewRegisters(keyOf(n), netID, 1).Node(state, node)
		if err != nil {
			t.Fatal(err)
		}
		registers[n] = out[0].Statement().Raw
		w.submit([][]byte{registers[n]}, nil)
	}
	names := map[stmt.Key]string{pub("one"): "one", pub("two"): "two", pub("three"): "three"}
	is := func(when, want string) {
		t.Helper()
		s := w.testimony()
		for _, raw := range registers { // a hostile host sends more than it should
			s.Statements = append(s.Statements, raw)
		}
		known, err := Verify(w.identity(), w.laptop.PublicKey(), w.space, s)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, p := range known.Peers {
			text := p.String()
			if p.IsNode() {
				text = "node " + names[p.Node]
				if found, ok := findPeer(known.Peers, Target{Node: p.Node}); !ok || found.Key != p.Key || p.Host != peer.ID(p.Node.PeerID()) {
					t.Errorf("%s: findPeer(%s) = %v, %v", when, text, found, ok)
				}
			}
			got = append(got, text)
		}
		slices.Sort(got)
		if text := strings.Join(got, ", "); text != want {
			t.Errorf("%s: %s, want %s", when, text, want)
		}
	}
	is("by their own word", "app/0, app/1")
	w.submit(w.author().SetDevice(crdt.Device{Key: pub("one"), Node: true}))
	is("one by the owner's", "app/0, app/1, node one")
	w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Operator: pub("olga")})
	is("two by the root's", "app/0, app/1, node one, node two")
	w.submit(w.author().SetDevice(crdt.Device{Key: pub("three"), Node: true}))
	is("of two with one key the node has it", "app/0, node one, node three, node two")
	w.submit(w.author().RemoveDevice(pub("one")))
	w.submit(w.author().RemoveDevice(pub("three")))
	is("with the owner's word taken back", "app/0, app/1, node two")
	w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Operator: pub("otto")})
	is("with the root's word for another", "app/0, app/1")
}

// Settings that a node invents do not match the network ID.
func TestJudgeSettings(t *testing.T) {
	w := newWorld(t)
	id := w.identity()
	for _, s := range []stmt.Settings{{Zone: "mallory.example.org"}, {Prefix4: netip.MustParsePrefix("100.64.0.0/10")}} {
		id.Settings = s
		if known, err := Verify(id, w.laptop.PublicKey(), w.space, w.testimony()); !errors.Is(err, ErrWrongRoot) || len(known.Peers) > 0 {
			t.Errorf("%+v: %v, %v", s, known.Peers, err)
		}
	}
}

func TestOldStatementsCannotUndoRemoval(t *testing.T) {
	w := newWorld(t)
	judge := func(s NodeReport) (VerifiedPeers, error) {
		return Verify(w.identity(), w.laptop.PublicKey(), w.space, s)
	}
	old := w.testimony()
	known, err := judge(old)
	if err != nil || len(known.Peers) != 2 {
		t.Fatal(known.Peers, err)
	}
	w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Revoked: true})
	for _, s := range []NodeReport{w.testimony(), old, old} {
		if known, err = judge(s.WithPermanent(known)); err != nil || len(known.Peers) != 1 || known.Peers[0].Node != pub("one") {
			t.Fatalf("after a node was removed: peers %v, %v; want only the other node's replica", known.Peers, err)
		}
	}
	w.submit(w.author().RemoveDevice(pub("laptop")))
	for _, s := range []NodeReport{w.testimony(), old} {
		if known, err = judge(s.WithPermanent(known)); !errors.Is(err, ErrUnlisted) || len(known.Peers) > 0 {
			t.Fatalf("after the laptop was removed: peers %v, %v; want ErrUnlisted", known.Peers, err)
		}
	}
}

var errAny = errors.New("any error")

// A peer's address is derived from its identity, whatever its claim says.
func TestAddresses(t *testing.T) {
	w := newWorld(t)
	w.submit([][]byte{w.signClaim("two", 1, func(c *crdt.Claim) {
		c.Generation, c.Address6 = 2, w.address("one", 0).String()
		c.Address = w.space.Candidate4(identity("one", w.id, 0), 0).String()
	})}, nil)
	known, err := Verify(w.identity(), w.laptop.PublicKey(), w.space, w.testimony())
	peers := known.Peers
	if err != nil || len(peers) != 2 {
		t.Fatal(peers, err)
	}
	if p := peers[1]; p.Address6 != w.address("two", 1) || p.Address4.IsValid() {
		t.Errorf("the peer has the addresses %s and %s, want only its derived IPv6 address", p.Address6, p.Address4)
	}
	a4 := w.space.Candidate4(identity("one", w.id, 0), 0)
	if p := peers[0]; p.Address4 != a4 || p.Endpoint != "203.0.113.7:51820" {
		t.Errorf("the honest peer has the wrong address %s or endpoint %s", p.Address4, p.Endpoint)
	}
	for _, c := range []struct {
		t    Target
		want int // -1: no peer
	}{
		{Target{Instance: w.id}, 0}, {Target{Instance: w.id, Slot: 1}, 1}, {Target{Instance: w.id, Slot: 2}, -1},
		{Target{Instance: w.id, Slot: 1, Node: pub("two")}, 1}, {Target{Instance: w.id, Slot: 1, Node: pub("one")}, -1},
		{Target{Address: a4}, 0}, {Target{Address: w.address("two", 1)}, 1}, {Target{Address: netip.MustParseAddr("10.128.9.9")}, -1},
		{Target{Instance: w.id, Slot: 1, Address: w.address("two", 1)}, 1}, {Target{Instance: w.id, Slot: 1, Address: a4}, -1},
		{Target{}, -1}, {Target{Instance: "x"}, -1},
	} {
		p, ok := findPeer(peers, c.t)
		if ok != (c.want >= 0) || ok && p.Key != peers[c.want].Key {
			t.Errorf("%+v is %s/%d, %v", c.t, p.Name, p.Slot, ok)
		}
	}
}

func TestPeersHaveTheirSSHHostKeys(t *testing.T) {
	w := newWorld(t)
	w.submit([][]byte{w.signClaim("two", 1, func(c *crdt.Claim) { c.SSHHostKey = "ssh-ed25519 AAAA" })}, nil)
	known, err := Verify(w.identity(), w.laptop.PublicKey(), w.space, w.testimony())
	if p := known.Peers; err != nil || len(p) != 2 || p[0].SSHHostKey != "" || p[1].SSHHostKey != "ssh-ed25519 AAAA" {
		t.Errorf("peers %+v, %v; want a host key only for the second", p, err)
	}
}

// Concurrent clients reach a guest through the mesh agent's socket, WireGuard, the carrier and a host.
func TestReachAndDial(t *testing.T) {
	w := newWorld(t)
	host := w.machine("one", 0)
	host.serve(t, 8080, w.address("one", 0), " from one")
	s := &swarm{w: w, machines: map[peer.ID]*machine{peer.ID(pub("one").PeerID()): host}}
	socket, _ := w.agent(s, time.Hour)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	begun := time.Now()
	const forms = 8
	errs := make(chan error, forms)
	for i := range forms {
		go func() {
			errs <- echo(ctx, socket, Target{Instance: w.id, Node: pub("one")}, 8080, strings.Repeat(fmt.Sprint(i), 100_000), " from one")
		}()
	}
	for range forms {
		if err := <-errs; err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("a new agent carried %d connections and 1.6 MB in %s", forms, time.Since(begun))
	// A port that is open only on IPv4 is reached too.
	host.serve(t, 8084, w.address4("one", 0), " by IPv4")
	if err := echo(ctx, socket, Target{Instance: w.id}, 8084, "hello", " by IPv4"); err != nil {
		t.Error(err)
	}
	p, err := Reach(ctx, socket, Target{Address: w.address("one", 0)}, false)
	if err != nil {
		t.Fatal(err)
	}
	if c, err := p.Dial(ctx, 81); !errors.Is(err, ErrRefused) {
		t.Errorf("Dial of a closed port = %v, %v; want ErrRefused", c, err)
	}
	status, err := StatusOf(ctx, socket)
	if err != nil || len(status.Peers) != 2 || status.Peers[0].Handshake == nil || status.Peers[0].Received < 800_000 || status.Peers[1].Handshake != nil {
		t.Errorf("status %+v, %v", status, err)
	}
	if p, err := Reach(ctx, socket, Target{Instance: "nobody"}, false); !errors.Is(err, ErrNoPeer) {
		t.Errorf("Reach of an unknown instance = %v, %v; want ErrNoPeer", p, err)
	}
	// For an unreachable host, the client waits until its own timeout.
	short, stop := context.WithTimeout(ctx, time.Second)
	defer stop()
	if p, err := Reach(short, socket, Target{Instance: w.id, Slot: 1}, false); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Reach of a dead host = %v, %v; want a timeout", p, err)
	}
	// An invalid report changes nothing.
	s.set(nil, NodeReport{Name: "mallory's", Root: pub("mallory")})
	if err := echo(ctx, socket, Target{Instance: w.id}, 8080, "still", " from one"); err != nil {
		t.Error(err)
	}
	s.set(errors.New("no node answers"), NodeReport{})
	if err := echo(ctx, socket, Target{Instance: w.id}, 8080, "still", " from one"); err != nil {
		t.Error(err)
	}
}

func echo(ctx context.Context, socket string, to Target, port uint16, text, word string) error {
	p, err := Reach(ctx, socket, to, false)
	if err != nil {
		return err
	}
	c, err := p.Dial(ctx, port)
	if err != nil {
		return err
	}
	defer c.Close()
	sent := make(chan error, 1)
	go func() {
		_, err := io.WriteString(c, text)
		sent <- errors.Join(err, c.(*net.UnixConn).CloseWrite())
	}()
	got, err := io.ReadAll(c)
	if err := errors.Join(err, <-sent); err != nil {
		return err
	}
	if string(got) != text+word {
		return fmt.Errorf("%d bytes came back of %d", len(got), len(text)+len(word))
	}
	return nil
}

// A mesh agent exits when it is idle, and at once on a stop request.
func TestAgentEnds(t *testing.T) {
	w := newWorld(t)
	s := &swarm{w: w}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, ended := w.agent(s, time.Millisecond)
	if err := <-ended; err != nil {
		t.Error(err)
	}
	socket, ended := w.agent(s, time.Hour)
	if _, err := StatusOf(ctx, socket); err != nil {
		t.Error(err)
	}
	if err := Stop(ctx, socket); err != nil {
		t.Error(err)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if _, err := StatusOf(ctx, socket); err == nil {
		t.Error("the agent still answers after it ended")
	}
}

// A malformed request affects only its own connection.
func TestWrongRequests(t *testing.T) {
	w := newWorld(t)
	socket, _ := w.agent(&swarm{w: w}, time.Hour)
	for name, c := range map[string]struct{ say, want string }{
		"another version":           {`{"version":2,"op":"status"}`, "another version"},
		"unknown request":           {`{"version":1,"op":"sing"}`, "unknown request"},
		"dial as the first request": {`{"version":1,"op":"dial","port":22}`, "unknown request"},
		"no JSON":                   {`hello`, ""},
		"too long":                  {strings.Repeat("x", maxLine+2), ""},
	} {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, c.say+"\n"); err != nil {
			t.Fatal(name, err)
		}
		got, _ := io.ReadAll(conn) // a line that is too long causes a reset
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
		if !strings.Contains(string(got), c.want) || (c.want == "") != (len(got) == 0) {
			t.Errorf("%s: %q", name, got)
		}
	}
	info, err := os.Stat(socket)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket's mode is %v, %v", info.Mode(), err)
	}
}

// A device has one mesh agent. A new mesh agent replaces a dead one's socket.
func TestPlace(t *testing.T) {
	w := newWorld(t)
	dir := shortDir(t)
	env := func(string) string { return dir }
	p, err := DefaultLocation(w.identity(), env)
	if err != nil {
		t.Fatal(err)
	}
	l, err := p.Listen()
	if err != nil {
		t.Fatal(err)
	}
	if again, err := p.Listen(); !errors.Is(err, ErrAlreadyRunning) {
		t.Errorf("a second agent: %v, %v", again, err)
	}
	other := w.identity()
	other.Device = pub("phone")
	if o, err := DefaultLocation(other, env); err != nil || o.Socket() == p.Socket() {
		t.Errorf("another device got the socket %s, %v; want a socket of its own", o.Socket(), err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(p.Socket(), nil, 0o600); err != nil { // a dead mesh agent's
		t.Fatal(err)
	}
	if l, err = p.Listen(); err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Join(dir, "form"), 0o770); err != nil {
		t.Fatal(err)
	}
	if p, err := DefaultLocation(w.identity(), env); err == nil {
		t.Errorf("a group-writable folder was accepted for the socket %s", p.Socket())
	}
	deep := filepath.Join(dir, strings.Repeat("x", maxSocketPath))
	if p, err := DefaultLocation(w.identity(), func(string) string { return deep }); err != nil || len(p.Socket()) > maxSocketPath || strings.HasPrefix(p.Socket(), deep) {
		t.Errorf("a long path: %s, %v", p.Socket(), err)
	}
}

// Of many clients that find no mesh agent, one starts it and all use it.
func TestEnsureStartsOnlyOneAgent(t *testing.T) {
	w := newWorld(t)
	p := w.place()
	ctx, cancel := context.WithCancel(context.Background())
	started := 0
	ended := make(chan error, 1)
	start := func(context.Context) error {
		started++
		l, err := p.Listen()
		if err != nil {
			return err
		}
		m := w.mesh(&swarm{w: w})
		go func() { ended <- Serve(ctx, m, l, time.Hour) }()
		return nil
	}
	errs := make(chan error)
	for range 8 {
		go func() { errs <- p.EnsureRunning(ctx, start) }()
	}
	for range 8 {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	if started != 1 {
		t.Errorf("started %d times", started)
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// Start passes the launch parameters, and returns the program's report.
func TestStart(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir := t.TempDir()
	log := filepath.Join(dir, "sub", "log")
	sh := func(script string) error {
		return Start(ctx, []string{"/bin/sh", "-c", script}, map[string]string{"a": "b"}, log)
	}
	if err := sh(`read -r x <&0; echo "$x" > ` + filepath.Join(dir, "told") + `; echo ready; echo hello >&2`); err != nil {
		// Without a newline, read fails but still sets the variable.
		t.Error(err)
	}
	if b, err := os.ReadFile(filepath.Join(dir, "told")); err != nil || strings.TrimSpace(string(b)) != `{"a":"b"}` {
		t.Errorf("the program received %q, %v; want the launch parameters", b, err)
	}
	for script, want := range map[string]string{"echo no device": "no device", "exit 3": "exited right after it started"} {
		if err := sh(script); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", script, err, want)
		}
	}
	if err := Start(ctx, []string{filepath.Join(dir, "none")}, nil, log); err == nil {
		t.Error("Start of a missing program returned no error")
	}
	var b strings.Builder
	if err := ReportReady(&b, errors.New("a\nb")); err != nil || b.String() != "a; b\n" {
		t.Errorf("%q, %v", b.String(), err)
	}
	var launch struct{ A string }
	if err := ReadLaunch(strings.NewReader(`{"a":"b"}`), &launch); err != nil || launch.A != "b" {
		t.Errorf("%+v, %v", launch, err)
	}
	if err := ReadLaunch(strings.NewReader(strings.Repeat(" ", maxLaunch+1)), &launch); err == nil {
		t.Error("ReadLaunch accepted input longer than maxLaunch")
	}
}
