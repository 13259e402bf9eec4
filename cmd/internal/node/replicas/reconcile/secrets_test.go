package reconcile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

const hunter = "hunter2-9f1c"

// secret sets a secret for some nodes; a frame that was set before keeps its sum.
func (o *owner) secret(m *machine, name string, frame seal.Frame, to ...stmt.Key) {
	o.t.Helper()
	box, to, err := seal.Box(frame, o.a.Owner(), to)
	must(o.t, err)
	raws, err := o.a.SetSecret(o.id, crdt.Secret{Name: name, Env: run.IsVariablesSecret(name), Box: box, Sum: frame.Sum(), To: to})
	must(o.t, err)
	o.submit(m, raws)
}

func frameOf(t *testing.T, value string) seal.Frame {
	t.Helper()
	f, err := seal.New([]byte(value))
	must(t, err)
	return f
}

// given returns the secrets that the instance's VM on this node received.
func (m *machine) given(instance string) string {
	var out []string
	for slot := range 4 {
		for _, s := range m.fake.Secrets(appspec.VMID(instance, slot)) {
			out = append(out, s.Name+"="+string(s.Value))
		}
	}
	return strings.Join(out, " ")
}

// A replica starts with its instance's secrets and sees new values. A replica that moves gets them
// from a running one, although none is encrypted to its node.
func TestSecretsFollowAReplica(t *testing.T) {
	h, l := newHub(), newLibrary()
	pack := l.add("web", rootnode.RunConfig{})
	ms := []*machine{newMachine(t, h, l, 1), newMachine(t, h, l, 2), newMachine(t, h, l, 3)}
	o := ship(t, ms[0], pack, 2)
	where := o.waitReady(ms[0], 2)
	o.secret(ms[0], "DB", frameOf(t, "old"), where[0], where[1])
	o.secret(ms[0], "DB", frameOf(t, hunter), where[0], where[1])
	var runs []*machine
	var spare *machine
	for _, m := range ms {
		if m.key == where[0] || m.key == where[1] {
			runs = append(runs, m)
			within(t, 20*time.Second, "the VM gets the secret", func() error {
				if got := m.given(o.id); got != "DB="+hunter {
					return fmt.Errorf("has %q", got)
				}
				return nil
			})
		} else {
			spare = m
		}
	}
	if got, _ := spare.vault.Secrets(o.id); spare.given(o.id) != "" || len(got) != 0 {
		t.Error("a node without a claim has the secret")
	}
	runs[0].kill()
	within(t, 30*time.Second, "the replica moves to the third node", func() error {
		if got := spare.given(o.id); got != "DB="+hunter {
			return fmt.Errorf("has %q", got)
		}
		_, err := o.ready(spare, 2)
		return err
	})
	for _, m := range ms {
		err := filepath.WalkDir(m.dir, func(path string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() || d.Name() == "disk.raw" { // a fake guest writes nothing on it
				return err
			}
			b, err := os.ReadFile(path)
			if bytes.Contains(b, []byte(hunter)) || bytes.Contains(b, []byte("aHVudGVyMi")) {
				t.Errorf("the secret was found in %s", path)
			}
			return err
		})
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Error(err)
		}
	}
}

// soleReplica ships an instance of one replica with a secret that is for its host alone. It
// returns the host, the node that stands by, and the third of three.
func soleReplica(t *testing.T, f seal.Frame) (o *owner, host, standby, other *machine) {
	t.Helper()
	h, l := newHub(), newLibrary()
	pack := l.add("web", rootnode.RunConfig{})
	ms := []*machine{newMachine(t, h, l, 1), newMachine(t, h, l, 2), newMachine(t, h, l, 3)}
	o = ship(t, ms[0], pack, 1)
	runs := o.waitReady(ms[0], 1)[0]
	o.secret(ms[0], "DB", f, runs)
	within(t, 20*time.Second, "the host and one standby have the secret", func() error {
		host, standby, other = nil, nil, nil
		for _, m := range ms {
			secrets, _ := m.vault.Secrets(o.id)
			switch {
			case m.key == runs && m.given(o.id) == "DB="+hunter:
				host = m
			case m.key != runs && len(secrets) == 1 && standby == nil:
				standby = m
			case m.key != runs:
				other = m
			}
		}
		if host == nil || standby == nil || other == nil {
			return fmt.Errorf("host %v, standby %v, other %v", host != nil, standby != nil, other != nil)
		}
		return nil
	})
	return o, host, standby, other
}

// When the only host dies, a standby takes over with the secrets. The owner need not encrypt them
// again.
func TestSecretsOutliveTheOnlyHost(t *testing.T) {
	o, host, standby, other := soleReplica(t, frameOf(t, hunter))
	host.kill()
	within(t, 30*time.Second, "the replica runs on another node", func() error {
		if a, b := standby.given(o.id), other.given(o.id); a+b != "DB="+hunter {
			return fmt.Errorf("they have %q and %q", a, b)
		}
		_, err := o.ready(standby, 1)
		return err
	})
}

// The node that the owner encrypted a secret to is gone for good, and then all others lose power.
// They still have the secret afterwards.
func TestReceivedSecretsSurvivePowerCut(t *testing.T) {
	o, host, standby, other := soleReplica(t, frameOf(t, hunter))
	file := filepath.Join(standby.dir, "secrets", o.id)
	within(t, 20*time.Second, "the file", func() error {
		text, err := os.ReadFile(file)
		if err == nil && bytes.Contains(text, []byte(hunter)) {
			t.Fatal("the secret is stored on disk in plain text")
		}
		return err
	})
	for _, m := range []*machine{host, standby, other} {
		m.kill()
	}
	standby.start()
	within(t, 30*time.Second, "the replica runs with its secret", func() error {
		if got := standby.given(o.id); got != "DB="+hunter {
			return fmt.Errorf("has %q", got)
		}
		return nil
	})
	raws, err := o.a.Delete(o.id)
	must(t, err)
	o.submit(standby, raws)
	within(t, 20*time.Second, "the secrets file is deleted with the instance", func() error {
		if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("it is there: %v", err)
		}
		return nil
	})
}

// After a replica has moved, its secrets are encrypted to a node that does not run it. That node
// still serves them, for example after all others have restarted.
func TestRecipientServesSecretsWithoutReplica(t *testing.T) {
	o, host, standby, other := soleReplica(t, frameOf(t, hunter))
	standby.kill()
	o.secret(host, "DB", frameOf(t, "new"), other.key)
	within(t, 30*time.Second, "the host gets the new secret", func() error {
		if got := host.given(o.id); got != "DB=new" {
			return fmt.Errorf("has %q", got)
		}
		return nil
	})
}

// When all nodes with the secrets are gone, the new replica waits and reports why. It starts once
// the owner has encrypted them to its node.
func TestSecretsWaitForTheOwner(t *testing.T) {
	f := frameOf(t, hunter)
	o, host, standby, second := soleReplica(t, f)
	standby.kill()
	host.kill()
	within(t, 30*time.Second, "the last node waits for the secrets", func() error {
		for _, c := range second.state.View().Claims(o.id) {
			if c.Node == second.key && c.Phase == crdt.ClaimClaimed && c.Reason == "waits for its secrets: run form secret sync web" {
				return nil
			}
		}
		return fmt.Errorf("claims %+v", second.state.View().Claims(o.id))
	})
	spec, _ := second.state.View().Instance(o.id)
	if word, reason := explain.Status(second.rec.WorldOf(second.state.View()), &spec); word != explain.Pending || !strings.Contains(reason, "run form secret sync web") {
		t.Errorf("status %s: %s", word, reason)
	}
	if vms := second.vms.List(); len(vms) != 0 {
		t.Errorf("a VM was created without its secrets: %+v", vms)
	}
	o.secret(second, "DB", f, second.key)
	within(t, 20*time.Second, "the replica runs on the second node", func() error {
		if got := second.given(o.id); got != "DB="+hunter {
			return fmt.Errorf("has %q", got)
		}
		_, err := o.ready(second, 1)
		return err
	})
}

// A member node that holds no slot gets no secrets, whatever it claims.
func TestSecretsAreRefused(t *testing.T) {
	o, runs, _, other := soleReplica(t, frameOf(t, hunter))
	ask := func(what, instance string, names ...string) {
		t.Helper()
		within(t, 20*time.Second, what, func() error { // one that comes too soon is not answered
			got, err := other.vault.askNode(t.Context(), runs.key, instance, names)
			if len(got) != 0 {
				t.Fatalf("%s: got %d values, %v", what, len(got), err)
			}
			if errors.Is(err, errRefused) {
				return nil
			}
			return fmt.Errorf("not refused: %w", err)
		})
	}
	ask("without a claim", o.id, "DB")
	for what, slot := range map[string]int{"with a claim on a slot beyond the replicas": 1, "with a claim on a slot that another node holds": 0} {
		// If the claim were published, the node's own reconciler would withdraw it.
		w := runs.rec.WorldOf(runs.state.View())
		w.Claims[o.id] = append(slices.Clone(w.Claims[o.id]), crdt.Claim{Node: other.key, Instance: o.id, Owner: o.a.Owner(), Slot: slot, Phase: crdt.ClaimLaunching})
		runs.forged.Store(&w)
		ask(what, o.id, "DB")
	}
	runs.forged.Store(nil)
	ask("without names", o.id)
	ask("with many names", o.id, slices.Repeat([]string{"DB"}, appspec.MaxSecrets+1)...)
	ask("of an unknown instance", appspec.DocID{1}.String(), "DB")
	f, ok := runs.vault.currentValue(o.id, "DB")
	box := runs.state.View().Secrets(o.id)[0]
	if _, err := seal.Open(keyOf(other.n), box.Box, box.Sum); !ok || string(f.Value()) != hunter || !errors.Is(err, seal.ErrNotForUs) {
		t.Errorf("the holder lacks the secret, or the other node's attempt to decrypt it returned %v, want ErrNotForUs", err)
	}
}

func TestRequestLimiter(t *testing.T) {
	r := newRequestLimiter()
	n := 0
	for range 2 * secretBurst {
		if r.tryBegin(stmt.Key{1}, 0) {
			n++
			r.end(stmt.Key{1})
		}
	}
	if n != secretBurst || r.tryBegin(stmt.Key{1}, secretRate-1) || !r.tryBegin(stmt.Key{1}, secretRate) {
		t.Errorf("a burst of %d requests was allowed, want %d and one more a second later", n, secretBurst)
	}
	for range maxServedPerPeer {
		if !r.tryBegin(stmt.Key{2}, 0) {
			t.Fatal("refused")
		}
	}
	if r.tryBegin(stmt.Key{2}, 0) {
		t.Error("one peer was allowed too many concurrent requests")
	}
	for i := range 2 * maxAskers {
		r.tryBegin(stmt.Key{3, byte(i), byte(i >> 8)}, 0)
	}
	if len(r.rates.buckets) > maxAskers {
		t.Errorf("the limiter tracks %d peers, more than maxAskers", len(r.rates.buckets))
	}
}

// pipes gives a SecretStore streams to a peer of the test's making.
type pipes struct{ peer func(net.Conn) }

func (p pipes) Open(context.Context, peer.ID, string) (net.Conn, error) {
	a, b := net.Pipe()
	go func() {
		defer b.Close()
		p.peer(b)
	}()
	return a, nil
}

func (pipes) Handle(string, func(context.Context, peer.ID, net.Conn)) {}

// Whatever a peer answers, the vault accepts only what the owner signed.
func TestHostileAnswers(t *testing.T) {
	good := frameOf(t, hunter)
	for what, tc := range map[string]struct {
		say  func(c net.Conn) error
		want bool
	}{
		"the value": {func(c net.Conn) error {
			return errors.Join(writeMessage(c, secretAnswer{Name: "DB", Frame: good}), writeMessage(c, secretAnswer{End: true}))
		}, true},
		"the value with trailing bytes": {func(c net.Conn) error {
			return errors.Join(writeMessage(c, secretAnswer{Name: "DB", Frame: good}), cut(c))
		}, true},
		"another value":   {func(c net.Conn) error { return writeMessage(c, secretAnswer{Name: "DB", Frame: frameOf(t, "evil")}) }, false},
		"no frame":        {func(c net.Conn) error { return writeMessage(c, secretAnswer{Name: "DB"}) }, false},
		"another name":    {func(c net.Conn) error { return writeMessage(c, secretAnswer{Name: "XX", Frame: good}) }, false},
		"a large record":  {func(c net.Conn) error { _, err := c.Write([]byte{0xff, 0xff, 0xff, 0xff}); return err }, false},
		"an empty record": {func(c net.Conn) error { _, err := c.Write(make([]byte, 4)); return err }, false},
		"a refusal":       {func(c net.Conn) error { return writeMessage(c, secretAnswer{Refused: strings.Repeat("x", 4096)}) }, false},
		"nothing":         {func(net.Conn) error { return nil }, false},
	} {
		v := NewSecretStore(SecretStoreConfig{Key: keyOf(1), Streams: pipes{func(c net.Conn) {
			var req secretRequest
			if err := readMessage(c, maxSecretRequest, &req); err == nil {
				_ = tc.say(c) // the vault may have hung up
			}
		}}})
		id := appspec.DocID{7}.String()
		v.known[id] = []crdt.Secret{{Name: "DB", Sum: good.Sum()}}
		v.values[id] = map[string]seal.Frame{}
		q := &secretFetch{}
		v.fetchSecrets(t.Context(), id, q, []string{"DB"}, []stmt.Key{{2}})
		if got, _ := v.Secrets(id); (len(got) == 1 && string(got[0].Value) == hunter) != tc.want || q.rounds != 1 {
			t.Errorf("%s: %d secrets, want %v", what, len(got), tc.want)
		}
	}
}

// cut begins a record that never ends.
func cut(c net.Conn) error {
	_, err := c.Write([]byte{0, 0, 0, 9, 1})
	return err
}

// For any request, the answer ends and contains no value.
func FuzzSecretQuestion(f *testing.F) {
	var b bytes.Buffer
	if err := writeMessage(&b, secretRequest{appspec.DocID{7}, []string{"DB"}}); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add([]byte{0, 0, 0, 1, 0xa0})
	view := crdt.NewState(network, stmt.Key{}, crdt.NewModel()).View()
	f.Fuzz(func(t *testing.T, asked []byte) {
		v := NewSecretStore(SecretStoreConfig{
			Key: keyOf(1), View: func() *crdt.View { return view }, World: func() world.World { return world.World{} }, Now: func() time.Duration { return 0 },
		})
		v.known[appspec.DocID{7}.String()] = []crdt.Secret{{Name: "DB"}}
		v.values[appspec.DocID{7}.String()] = map[string]seal.Frame{"DB": append(make(seal.Frame, 32), hunter...)}
		c := &question{in: bytes.NewReader(asked)}
		_ = v.answerRequest(PeerOf(stmt.KeyOf(keyOf(2))), c)
		if bytes.Contains(c.out.Bytes(), []byte(hunter)) {
			t.Fatal("the answer contains the secret")
		}
	})
}

// question is a stream that contains one complete request.
type question struct {
	net.Conn
	in  *bytes.Reader
	out bytes.Buffer
}

func (q *question) Read(p []byte) (int, error)  { return q.in.Read(p) }
func (q *question) Write(p []byte) (int, error) { return q.out.Write(p) }

func TestPartialBundleIsWithheld(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	pack := l.add("web", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	o := ship(t, m, pack, 1)
	o.waitReady(m, 1)
	parts, err := run.PackVariables(map[string]string{"DB": hunter}, 40)
	must(t, err)
	for n, want := range []int{0, 2} {
		o.secret(m, run.VariablesSecret(n), frameOf(t, string(parts[n])), m.key)
		within(t, 20*time.Second, "all parts or none", func() error {
			if got, await := m.vault.Secrets(o.id); !await || len(got) != want {
				return fmt.Errorf("%d parts, want %d", len(got), want)
			}
			return nil
		})
	}
}
