package custody_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	. "github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

// startKeepers starts a key keeper on each host. The owner answers only the first, and then leaves.
func startKeepers(w *World) (keepers []*Guest) {
	for i, node := range []string{"n1", "n2", "n3"} {
		keepers = append(keepers, w.Launch(w.KeeperHost(node)))
		if i == 0 {
			w.AskOwner(keepers[0])
			continue
		}
		tell(w, keepers[i-1], w.News())
		if problem := keepers[i].Ask(keepers[i-1]); problem != "" {
			w.Fatal(problem)
		}
	}
	tell(w, keepers[2], w.News())
	return keepers
}

func tell(w *World, g *Guest, n *custody.News) {
	w.Helper()
	if r := g.Handle(custody.Call{News: n}); r.Error != "" {
		w.Fatal(r.Error)
	}
}

// askAll lets a guest ask holders, and returns what it then has.
func askAll(w *World, g *Guest, holders ...*Guest) (*custody.Unlocked, error) {
	w.Helper()
	for _, h := range holders {
		if problem := g.Ask(h); problem != "" {
			w.Fatal(problem)
		}
	}
	return g.Unlocked()
}

func secretsOf(w *World, g *Guest) (text string) {
	all, err := g.Secrets()
	w.Must(err)
	for _, s := range all {
		text += s.Name + "=" + string(s.Frame.Value()) + " "
	}
	return text
}

func TestAMajorityOfKeyKeepersStartsAReplicaWithoutTheOwner(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	w.SetSecret("PASSWORD", "tulip", true)
	keepers := startKeepers(w)
	g := w.Launch(w.ReplicaHost("n2", 0))
	if u, err := askAll(w, g, keepers[1], keepers[1]); u != nil || err != nil {
		t.Fatalf("after two answers from one node: %v, %v", u, err)
	}
	u, err := askAll(w, g, keepers[2])
	if err != nil || u == nil || u.Key != w.InstanceKey() || u.Node != Key("n2") || secretsOf(w, g) != "PASSWORD=tulip " {
		t.Fatalf("after answers from two nodes: %+v, %v", u, err)
	}
	if u, _ := keepers[0].Unlocked(); u != nil {
		t.Error("a key keeper is unlocked")
	}
}

func TestAGuestEndsIfTheHardwareRecordedAnotherLaunch(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	h := w.ReplicaHost("n1", 0)
	honest := h.Start
	h.Start.Launch.Owner = Key("n1")
	g := w.Launch(h)
	again := g.Handle(custody.Call{Start: &honest})
	if _, err := g.Unlocked(); err == nil || !strings.Contains(g.Error, "another launch") || again.State.Evidence != nil {
		t.Errorf("%v, %q, %+v", err, g.Error, again)
	}
}

func TestAGuestTakesNoKeyButItsOwners(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	g, other := w.Launch(w.ReplicaHost("n1", 0)), w.Launch(w.ReplicaHost("n1", 0))
	holder := custody.NewOwner(w.Network.ID(), w.Network.Root, PrivateKey("owner"), w.Vendor())
	w.Must(holder.Learn(*w.News()))
	known, err := holder.AnswerWith(g.Request, instancekey.Key{1}, Key("owner"))
	w.Must(err)
	replayed, err := holder.Answer(other.Request)
	w.Must(err)
	for name, a := range map[string]custody.Answer{"a key that the host knows": known, "another guest's answer": replayed, "nothing": {}} {
		if r := g.Handle(custody.Call{Answer: &a}); r.Error == "" || len(r.State.Keys) > 0 {
			t.Errorf("%s: %+v", name, r.State)
		}
	}
}

func TestReplayedEvidenceGetsABoxThatOnlyItsGuestOpens(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	g, key := w.Launch(w.ReplicaHost("n1", 0)), w.InstanceKey()
	answer := startKeepers(w)[0].Handle(custody.Call{Request: &g.Request}).Answer
	if answer == nil || bytes.Contains(answer.Box, key[:]) {
		t.Fatal("want an answer, with the key encrypted")
	}
	if _, err := seal.Reader(bytes.NewReader(answer.Box), PrivateKey("n1")); err == nil {
		t.Error("the guest's host opens the box")
	}
	if r := g.Handle(custody.Call{Answer: answer}); r.Error != "" || len(r.State.Keys) != 1 {
		t.Errorf("the guest itself: %+v", r)
	}
}

func TestAGuestTakesNoGrantButItsOwners(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	genuine, keeper := w.Spec(), startKeepers(w)[0]
	stranger := w.Launch(w.ReplicaHost("stranger", 0))
	// The owner signs what the host wants, but the host gets only the content.
	wanted, err := w.Author.Set(w.Instance, func(s *appspec.Spec) { s.Operators = append(s.Operators, Key("stranger")) })
	w.Must(err)
	last := wanted[len(wanted)-1]
	st, err := stmt.Verify(last, w.Network.ID())
	w.Must(err)
	st.Author = stmt.Key{}
	byHost, err := stmt.Sign(PrivateKey("stranger"), *st)
	w.Must(err)
	unsigned := bytes.Clone(last)
	unsigned[len(unsigned)-1] ^= 1
	for name, forged := range map[string][]byte{"the host's signature": byHost, "a false signature": unsigned} {
		keeper.Handle(custody.Call{News: &custody.News{Statements: [][]byte{forged}}})
		if spec, _ := keeper.View().Instance(w.Instance); spec.Generation != genuine.Generation || stranger.Ask(keeper) == "" {
			t.Errorf("a grant with %s counts", name)
		}
	}
	tell(w, keeper, &custody.News{Statements: wanted})
	if stranger.Ask(keeper) != "" {
		t.Error("the same grant does not count with the owner's signature")
	}
}

func TestAnOldGrantDoesNotComeBack(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	keepers, outdated := startKeepers(w), w.News()
	w.Change(func(s *appspec.Spec) { s.Grant = new(*s.Grant); s.Grant.Chips = [][]byte{make([]byte, 64)} })
	tell(w, keepers[1], w.News())
	tell(w, keepers[2], w.News())
	g := w.Launch(w.ReplicaHost("n1", 0))
	for _, k := range keepers[1:] {
		tell(w, k, outdated)
		if !strings.Contains(g.Ask(k), "not among the allowed") {
			t.Error("a key keeper obeys the grant that its host has replayed")
		}
	}
	if u, err := askAll(w, g, keepers[0]); u != nil || err != nil {
		t.Errorf("one key keeper that never heard of the new grant starts the guest: %v", err)
	}
}

func TestAHostCannotBorrowAnotherNodesVote(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	keeper := w.Launch(w.KeeperHost("n1"))
	key := keeper.Request.Evidence.GuestKey
	for name, e := range map[string]custody.Endorsement{
		"forged":  {Node: Key("n1"), Signature: custody.SignGuestKey(PrivateKey("n2"), keeper.Request.Evidence.Launch, key)},
		"changed": {Node: Key("n2"), Signature: custody.SignGuestKey(PrivateKey("n2"), keeper.Request.Evidence.Launch, key)},
	} {
		if r := keeper.Handle(custody.Call{Endorsement: &e}); r.Error == "" {
			t.Errorf("the guest accepts a %s endorsement", name)
		}
	}
}

func TestAGuestKnowsWhatItsHoldersKnow(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	w.SetSecret("PASSWORD", "leaked", false)
	w.SetSecret("OLD", "removed", false)
	keepers, outdated := startKeepers(w), w.News()
	w.SetSecret("PASSWORD", "new", false)
	w.Apply(w.Author.RemoveSecret(w.Instance, "OLD"))
	tell(w, keepers[1], w.News())
	g := w.Launch(w.ReplicaHost("n1", 0))
	tell(w, g, outdated)
	_, err := askAll(w, g, keepers[0], keepers[1])
	w.Must(err)
	tell(w, g, outdated)
	if secretsOf(w, g) != "PASSWORD=new " {
		t.Errorf("the guest has %q", secretsOf(w, g))
	}

	g = w.Launch(w.ReplicaHost("n1", 0))
	w.Change(func(s *appspec.Spec) { s.Pack = w.NewPack("mended", "runtime", run.ConfidentialOn) })
	tell(w, keepers[1], w.News())
	if u, _ := askAll(w, g, keepers[0]); u != nil || g.Ask(keepers[1]) == "" {
		t.Error("one host that hides a new release can start the old one")
	}
}

func TestALockedGuestGetsOnlyTheVariablesOfItsLaunch(t *testing.T) {
	w := New(t, run.ConfidentialLocked)
	w.SetSecret("TOKEN", "1", true)
	g, late := w.Launch(w.ReplicaHost("n1", 0)), w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(g)
	w.SetSecret("LD_PRELOAD", "/data/spy.so", true)
	w.SetSecret("file", "2", false)
	w.SetSecret(run.VariablesSecret(0), "any names", true)
	w.SetSecret(run.PrivateSecret("0123456789abcdef", 0), "any paths", false)
	tell(w, g, w.News())
	if secretsOf(w, g) != "TOKEN=1 file=2 " {
		t.Errorf("the guest has %q", secretsOf(w, g))
	}
	w.AskOwner(late)
	if _, err := late.Unlocked(); !errors.Is(err, custody.ErrNotGranted) {
		t.Errorf("a launch that omits a variable: %v", err)
	}
	bundled := w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(bundled)
	if u, err := bundled.Unlocked(); u != nil || err == nil {
		t.Errorf("a launch with a bundle of variables: %v", err)
	}
}

func TestOnlyTheFallbackGetsTheFormerSecrets(t *testing.T) {
	w := New(t, run.ConfidentialLocked)
	w.SetSecret("PASSWORD", "old", true)
	w.SetSecret("file", "same", false)
	old, running := w.State.View().Secrets(w.Instance)[0], w.Launch(w.ReplicaHost("n1", 0))
	undone := w.ReplicaHost("n1", 0)
	undone.Start.Previous = true
	w.AskOwner(running)
	changed := []appspec.FormerSecret{{Name: "ADDED"}, {Name: old.Name, Env: true, Sum: old.Sum[:]}}
	kept := old
	kept.Name, kept.Env = crdt.FormerSecretName(0), false
	w.Apply(w.Author.SetSecret(w.Instance, kept))
	w.SetSecret("PASSWORD", "new", true)
	w.SetSecret("ADDED", "1", true)
	w.Change(func(s *appspec.Spec) {
		previous := *s
		s.Restart++
		w.Must(s.SetFallback(&previous, changed, time.Minute))
	})
	tell(w, running, w.News())
	returned, next := w.Launch(undone), w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(returned)
	w.AskOwner(next)
	for g, want := range map[*Guest]string{running: "PASSWORD=old file=same ", returned: "PASSWORD=old file=same ", next: "ADDED=1 PASSWORD=new file=same "} {
		if got := secretsOf(w, g); got != want {
			t.Errorf("a guest has %q, want %q", got, want)
		}
	}

	w.Change(func(s *appspec.Spec) { s.Fallback.Secrets = nil })
	undone = w.ReplicaHost("n1", 0)
	undone.Start.Previous = true
	late := w.Launch(undone)
	w.AskOwner(late)
	if secretsOf(w, late) != "ADDED=1 PASSWORD=new file=same " {
		t.Errorf("after the owner has withdrawn them, the fallback has %q", secretsOf(w, late))
	}
}

func TestAKeyKeeperForgetsADeletedInstance(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	keeper := startKeepers(w)[0]
	deletion, err := w.Author.Delete(w.Instance)
	w.Must(err)
	if r := keeper.Handle(custody.Call{News: &custody.News{Statements: deletion}}); r.Error != "" || len(r.State.Keys) > 0 {
		t.Errorf("%+v", r)
	}
}

func FuzzCall(f *testing.F) {
	w := New(f, run.ConfidentialOn)
	h := w.KeeperHost("n1")
	keeper, asker := w.Launch(h), w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(keeper)
	mark, err := custody.SignMark(custody.Mark{Instance: w.Instance, Disk: "volumes", ID: stmt.ID{1}}, w.InstanceKey())
	w.Must(err)
	for _, c := range []custody.Call{
		{Start: &h.Start}, {News: w.News()}, {News: &custody.News{Marks: [][]byte{mark}}}, {Request: &asker.Request},
		{Endorsement: &keeper.Request.Evidence.Endorsement}, {Answer: &custody.Answer{Box: []byte("age-encryption.org/v1\n")}},
	} {
		var b bytes.Buffer
		w.Must(custody.WriteMessage(&b, c))
		f.Add(b.Bytes())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var c custody.Call
		if custody.ReadMessage(bytes.NewReader(data), 1<<20, &c) != nil {
			return
		}
		if r := custody.NewGuest(custody.GuestConfig{}).Handle(c); len(r.State.Keys) > 0 || r.Answer != nil {
			t.Errorf("a new guest has a key: %+v", r)
		}
		if r := keeper.Handle(c); r.Answer != nil && r.Answer.GuestKey != asker.Request.Evidence.GuestKey {
			t.Errorf("the key goes to %s", r.Answer.GuestKey)
		}
	})
}
