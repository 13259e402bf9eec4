package keyrelay

import (
	"bytes"
	"context"
	"net"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

// playedConn gives its reader prepared bytes, and records what is written to it.
type playedConn struct {
	net.Conn
	in  *bytes.Reader
	out bytes.Buffer
}

func (c *playedConn) Read(p []byte) (int, error)  { return c.in.Read(p) }
func (c *playedConn) Write(p []byte) (int, error) { return c.out.Write(p) }
func (c *playedConn) Close() error                { return nil }

// FuzzStream gives the same bytes to both ends of a stream of Proto. The relay is that of n1, and has a holder.
func FuzzStream(f *testing.F) {
	w := custodytest.New(f, run.ConfidentialOn)
	host := w.KeeperHost("n1")
	keeper, asker := w.Launch(host), w.Launch(w.ReplicaHost("n2", 0)).Request
	w.AskOwner(keeper)
	replica := w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(replica)
	w.Must(replica.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{Blank: true}))
	w.Must(replica.MarkDisk(custody.VolumesDisk, stmt.ID{1}, 7))
	mark := replica.Handle(custody.Call{}).State.Marks[0]
	reports := []report{{w.Instance, keeperReport{Holds: true}, [][]byte{mark}}}
	var seeds [][]byte
	for _, message := range []any{
		request{Key: &asker}, request{Reports: reports}, response{Answer: &custody.Answer{GuestKey: asker.Evidence.GuestKey, Box: []byte("box")}},
	} {
		var b bytes.Buffer
		w.Must(custody.WriteMessage(&b, message))
		seeds = append(seeds, b.Bytes())
		f.Add(b.Bytes())
	}
	state := &rig{World: w}
	f.Fuzz(func(t *testing.T, data []byte) {
		play := func() *playedConn { return &playedConn{in: bytes.NewReader(data)} }
		r, err := New(Config{
			Key: custodytest.PrivateKey("n1"), State: state, Dir: t.TempDir(), Keepers: func(string) []stmt.Key { return keysOf(hosts) },
			Dial: func(context.Context, stmt.Key) (net.Conn, error) { return play(), nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		holder := newSession(r, Guest{ID: "keeper", Start: host.Start, Call: func(_ context.Context, c custody.Call) (custody.Reply, error) { return keeper.Handle(c), nil }})
		r.sessions["keeper"] = holder
		holder.observe(keeper.Handle(custody.Call{}).State)
		serve := func(from string) (got response) {
			c := play()
			r.Serve(t.Context(), custodytest.Key(from), c)
			if c.out.Len() > 0 {
				if err := custody.ReadMessage(&c.out, custody.MaxMessage, &got); err != nil {
					t.Fatalf("the response to %s: %v", from, err)
				}
			}
			return got
		}

		got := serve("n2")
		if got.Answer != nil && got.Answer.GuestKey != asker.Evidence.GuestKey {
			t.Errorf("the key goes to %s", got.Answer.GuestKey)
		}
		if got.Answer == nil && bytes.Equal(data, seeds[0]) {
			t.Errorf("the honest request is refused: %s", got.Refused)
		}
		if got := serve("stranger"); got.Answer != nil || len(got.Reports) > 0 {
			t.Errorf("a node that is no host gets %+v", got)
		}
		if answer, err := r.askNode(t.Context(), custodytest.Key("n3"), asker); err == nil && answer.GuestKey != asker.Evidence.GuestKey {
			t.Errorf("an answer for %s is accepted", answer.GuestKey)
		}
		for _, stored := range r.marks.of("") {
			if !bytes.Equal(stored, mark) {
				t.Errorf("a mark that nobody has signed is stored: %x", stored)
			}
		}
	})
}
