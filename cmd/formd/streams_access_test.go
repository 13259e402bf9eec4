package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/net/nodemesh"
	"github.com/formthefog/formation/cmd/internal/node/net/publicsites"
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// keyring is a node with one replica, and a connected client for each kind of key.
type keyring struct {
	*honest
	host    *proc
	author  *crdt.Author
	clients map[string]*client
}

func newKeyring(t *testing.T) *keyring {
	p := newProc(t, "--accept", "any").start()
	owner := newClient(t, p.describe().Network.NetworkID())
	k := &keyring{honest: &honest{client: owner, procs: []*proc{p}, replicas: 1}, host: p, author: nodetest.NewAuthor(t, owner.owner, owner.net)}
	k.clients = map[string]*client{"owner": owner, "stranger": newClient(t, owner.net)}
	pack := owner.pack("").String()
	if err := owner.to(p).FetchPack(t.Context(), pack, api.FetchRequest{}, nil); err != nil {
		t.Fatal(err)
	}
	for name, mesh := range map[string]stmt.Key{"limited": {}, "delegate": {}, "laptop": {1}} {
		c := newClient(t, owner.net)
		c.actsFor, k.clients[name] = stmt.KeyOf(owner.owner), c
		k.submit(k.author.SetDevice(crdt.Device{Key: k.signer(name), Name: name, MeshKey: mesh}))
	}
	id, raws, err := k.author.Create(appspec.Spec{
		Name: "web", Replicas: 1, Delegates: []stmt.Key{k.signer("delegate")},
		Pack: pack, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
	})
	k.submit(raws, err)
	k.id = id
	k.waitRunning()
	for _, c := range k.clients {
		c.to(p)
	}
	return k
}

func (k *keyring) signer(name string) stmt.Key { return stmt.KeyOf(k.clients[name].owner) }

func (k *keyring) submit(raws [][]byte, err error) {
	k.t.Helper()
	if err == nil {
		_, err = k.to(k.host).Submit(k.t.Context(), raws)
	}
	if err != nil {
		k.t.Fatal(err)
	}
}

// open opens a stream as one of the clients. With a request, it also returns the reply's error.
func (k *keyring) open(name, proto string, request any) (net.Conn, error) {
	k.t.Helper()
	s, err := k.clients[name].node.Open(k.t.Context(), reconcile.PeerOf(k.host.key), proto)
	if err != nil {
		k.t.Fatal(err)
	}
	k.t.Cleanup(func() { s.Close() })
	if err := s.SetDeadline(time.Now().Add(time.Minute)); err != nil || request == nil {
		return s, err
	}
	var reply api.StreamReply
	if err := errors.Join(api.WriteHeader(s, request), api.ReadHeader(s, &reply)); err != nil {
		k.t.Fatal(err)
	}
	return s, reply.Err()
}

// uses returns the recorded uses of the instance, as the limited key reads them.
func (k *keyring) uses() (found []history.PastEvent) {
	k.t.Helper()
	c := k.clients["limited"].to(k.host)
	defer c.Close()
	if err := c.History(k.t.Context(), api.HistoryOptions{Instance: k.id}, func(e history.PastEvent) error {
		if !e.Signer.IsZero() {
			found = append(found, e)
		}
		return nil
	}); err != nil {
		k.t.Fatal(err)
	}
	return found
}

// protocols returns the names of the protocols that the node offers, except those of package p2p.
func (k *keyring) protocols() (names []string) {
	k.t.Helper()
	h, err := libp2p.New(libp2p.NoListenAddrs, libp2p.DisableMetrics())
	if err != nil {
		k.t.Fatal(err)
	}
	defer h.Close()
	node, err := peer.AddrInfoFromString(k.host.addrs[0])
	if err == nil {
		err = h.Connect(k.t.Context(), *node)
	}
	if err != nil {
		k.t.Fatal(err)
	}
	all, err := h.Peerstore().GetProtocols(node.ID)
	if err != nil {
		k.t.Fatal(err)
	}
	ofP2P := []string{"hello/1", "bulk/1", "echo/1"} // package p2p serves them, and tests whom it admits
	for _, id := range all {
		name, ours := strings.CutPrefix(string(id), "/formd/")
		if name, ok := strings.CutSuffix(name, "/"+k.net.String()); ours && ok && !slices.Contains(ofP2P, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Every protocol that a running node offers is tried with every kind of key. A new protocol fails
// here unless it refuses all clients, or is listed with those that it admits.
func TestHostChecksTheKeyThatSigned(t *testing.T) {
	t.Parallel()
	k := newKeyring(t)
	exec := func(r guestwire.ExecRequest) api.ExecRequest {
		body, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		return api.ExecRequest{Instance: k.id, Exec: body}
	}
	const secret = "hunter2"
	tried := map[string]bool{api.Proto: true, nodemesh.Proto: true} // every admitted peer may open these
	tried[api.ProtoBackups] = true                                  // in TestOnlyTheOwnersKeyReachesBackups
	for _, c := range []struct {
		proto   string // empty for the checkpoints route
		request any
		allowed string
		kind    string
		text    string
	}{
		{api.ProtoExec, exec(guestwire.ExecRequest{Argv: []string{"/bin/psql", secret}, Env: []string{"P=" + secret}}), "owner", "exec", "run psql in web/0"},
		{api.ProtoExec, exec(guestwire.ExecRequest{Argv: []string{"psql " + secret}}), "owner", "exec", "run a command in web/0"},
		{api.ProtoExec, exec(guestwire.ExecRequest{Argv: guestwire.ReadChangesCommand(false), Env: []string{guestwire.MaintenanceEnv}}), "owner", "exec", "run sh in web/0"},
		{api.ProtoExec, exec(guestwire.ExecRequest{Argv: []string{"bash"}, TTY: true}), "owner", "terminal", "open a terminal with bash in web/0"},
		{api.ProtoVolumes, api.VolumesRequest{Instance: k.id, Checkpoint: "a"}, "owner", "volumes", `download the checkpoint "a" of web/0`},
		{api.ProtoVolumes, api.VolumesRequest{Instance: k.id, Checkpoint: "a", Receive: true}, "owner", "volumes", `upload the checkpoint "a" to web/0`},
		{"", api.CheckpointRequest{Verb: api.CheckpointDrop, Name: "a"}, "owner", "volumes", `delete the checkpoint "a" of web/0`},
		{api.ProtoProxy, api.ProxyRequest{Instance: k.id, Port: 22}, "owner laptop", "terminal", "connect to the SSH server of web/0"},
		{api.ProtoProxy, api.ProxyRequest{Instance: k.id, Port: 80}, "owner laptop", "port", "connect to port 80 of web/0"},
	} {
		tried[c.proto] = true
		for name, caller := range k.clients {
			before := len(k.uses())
			var err error
			if c.proto != "" {
				_, err = k.open(name, c.proto, c.request)
			} else if err = caller.to(k.host).Checkpoint(t.Context(), k.id, c.request.(api.CheckpointRequest)); api.ExitCode(err) == api.ExitNotFound {
				err = nil // the request has reached the replica, which has no checkpoint
			}
			allowed, kind := slices.Contains(strings.Fields(c.allowed), name), c.kind
			var p *api.Problem
			if allowed && err != nil || !allowed && (!errors.As(err, &p) || p.Exit != api.ExitNotAllowed || p.Hint == "") {
				t.Errorf("%s, as %s: %#v", c.text, name, err)
			}
			events := k.uses()[before:]
			if !allowed {
				kind += "-refused"
			}
			if kind == api.UsePort {
				if len(events) > 0 {
					t.Errorf("an ordinary connection is recorded: %+v", events)
				}
				continue
			}
			if len(events) != 1 || events[0].Kind != kind || events[0].Signer != k.signer(name) ||
				!strings.HasSuffix(events[0].Text, c.text) || !strings.Contains(events[0].Text, k.signer(name).String()) {
				t.Errorf("%s, as %s, is recorded as %+v", c.text, name, events)
			}
		}
	}
	if text := fmt.Sprint(k.uses(), k.host.stderr); strings.Contains(text, secret) {
		t.Errorf("the history or the log has a command's secret:\n%s", text)
	}

	// The guest applies the scopes of this stream. web is ordinary, so a key that passes the node reaches none.
	tried[api.ProtoOwner] = true
	for name := range k.clients {
		want := "web is not confidential"
		if name == "stranger" {
			want = "belongs to another owner"
		}
		if _, err := k.open(name, api.ProtoOwner, api.OwnerRequest{Instance: k.id}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s, as %s: %v; want %q", api.ProtoOwner, name, err, want)
		}
	}

	protocols := k.protocols()
	if !slices.Contains(protocols, "secret/1") {
		t.Fatalf("the node offers only %q", protocols)
	}
	node := api.Caller{Peer: "p", Node: true}
	if err := api.CheckStream(publicsites.ProtoProof, node, nil, nil); err != nil { // only an ingress with ACME offers it
		t.Errorf("%s, as a node: %v", publicsites.ProtoProof, err)
	}
	const refusals = `formd_requests_refused_total{reason="authority"}`
	for _, proto := range slices.DeleteFunc(protocols, func(p string) bool { return tried[p] }) {
		if err := api.CheckStream(proto, node, nil, nil); err != nil {
			t.Errorf("%s, as a node: %v", proto, err)
		}
		before := k.host.metrics()[refusals]
		for name := range k.clients {
			s, err := k.open(name, proto, nil)
			if err != nil {
				t.Fatal(err)
			}
			_ = api.WriteHeader(s, api.PublicRequest{}) // the node may have closed the stream already
			awaitEnd(t, s, proto+" of "+name)
		}
		if n := int(k.host.metrics()[refusals] - before); n != len(k.clients) {
			t.Errorf("the rule of %s refused %d of %d clients", proto, n, len(k.clients))
		}
	}
}

func awaitEnd(t *testing.T, s net.Conn, what string) {
	t.Helper()
	var timeout net.Error
	if _, err := io.Copy(io.Discard, s); errors.Is(err, os.ErrDeadlineExceeded) || errors.As(err, &timeout) && timeout.Timeout() {
		t.Errorf("%s is still open", what)
	}
}

func TestLimitedKeysReadAndDelegatesShip(t *testing.T) {
	t.Parallel()
	k, ctx := newKeyring(t), t.Context()
	for _, name := range []string{"limited", "delegate"} {
		c := k.clients[name].to(k.host)
		_, secrets := c.Secrets(ctx, k.id)
		_, disks := c.Disks(ctx, k.id)
		_, left := c.LeftVolumes(ctx)
		if err := errors.Join(secrets, disks, left, c.Logs(ctx, k.id, api.LogOptions{}, func(api.LogLine) error { return nil })); err != nil {
			t.Errorf("the %s key cannot read: %v", name, err)
		}
	}
	limited, ci := k.clients["limited"], k.clients["delegate"]
	if err := limited.to(k.host).FetchPack(ctx, limited.pack("other").String(), api.FetchRequest{}, nil); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a key that is no delegate sends a pack: %v", err)
	}
	next, c := ci.pack("next"), ci.to(k.host)
	root, err := ci.store.Blocks().Get(ctx, next)
	if err != nil {
		t.Fatal(err)
	}
	pack, proof := next.String(), packproof.Compute(ci.actsFor, root.RawData())
	raws, err := c.OwnerStatements(ctx, ci.actsFor)
	if err := errors.Join(err, c.FetchPack(ctx, pack, api.FetchRequest{}, nil)); err != nil {
		t.Fatal(err)
	}
	author, err := authors.NewDelegate(ci.owner, ci.actsFor, ci.net, raws)
	if err == nil {
		raws, err = author.Set(k.id, func(s *appspec.Spec) { s.Pack, s.PackProofs = pack, []string{proof} })
	}
	if err == nil {
		_, err = c.Submit(ctx, raws)
	}
	if err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, time.Minute, "the delegate's pack runs", func() error {
		i, err := c.Instance(ctx, k.id)
		if err == nil && (len(i.Replicas) != 1 || i.Replicas[0].Pack != pack || !i.Replicas[0].Ready) {
			err = fmt.Errorf("%+v", i.Replicas)
		}
		return err
	})
}

func TestOpenStreamsEndWithTheKeysRight(t *testing.T) {
	t.Parallel()
	k := newKeyring(t)
	laptop := crdt.Device{Key: k.signer("laptop"), MeshKey: stmt.Key{1}}
	for _, c := range []struct {
		what   string
		revoke func() ([][]byte, error)
	}{
		{"taken off the mesh", func() ([][]byte, error) { return k.author.SetDevice(crdt.Device{Key: laptop.Key}) }},
		{"removed", func() ([][]byte, error) { return k.author.RemoveDevice(laptop.Key) }},
	} {
		k.submit(k.author.SetDevice(laptop))
		s, err := k.open("laptop", api.ProtoProxy, api.ProxyRequest{Instance: k.id, Port: 80})
		if err != nil {
			t.Fatal(err)
		}
		k.submit(k.author.SetDevice(crdt.Device{Key: k.signer("limited")})) // another change leaves the stream open
		echo := []byte("ping")
		_, err = s.Write(echo)
		if _, rerr := io.ReadFull(s, echo); err != nil || rerr != nil {
			t.Fatal(err, rerr)
		}
		k.submit(c.revoke())
		awaitEnd(t, s, "the stream of a key that was "+c.what)
	}
}
