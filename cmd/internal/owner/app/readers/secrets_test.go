package readers_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// secretReaders returns the sorted names of the nodes that the audience of an instance shows with its secrets.
func secretReaders(t *testing.T, c *client.Client, i api.Instance) (names []string) {
	t.Helper()
	audience, err := readers.FindAudience(t.Context(), c, i)
	must(t, err)
	for _, r := range audience.Readers {
		if r.Kind == readers.ReaderNode && slices.Contains(r.Reads, readers.PartSecrets) {
			names = append(names, r.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestTheSpareOfASingleReplicaHasItsSecrets(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	host := n.Join("a-host", clienttest.Key(7))
	for k := range byte(5) {
		n.Join(fmt.Sprint("node", k), clienttest.Key(20+k))
	}
	host.Publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	told, err := secrets.Set(t.Context(), c, i, "DB", []byte("tulip"), nil)
	must(t, err)
	spare := func() stmt.Key { // as the nodes choose it
		v := n.State.View()
		spec, _ := v.Instance(i.ID)
		return n.World(v).Standbys(&spec)[0]
	}
	first := spare()
	want := []string{"a-host", c.NodeName(t.Context(), first)}
	if got := secretReaders(t, c, i); !slices.Equal(got, want) || told != 2 {
		t.Errorf("the secret is set for %d nodes, and %q read it; want %q", told, got, want)
	}

	n.Dead.Store(first, true) // its disk still has them
	want = append(want, c.NodeName(t.Context(), spare()))
	if got := secretReaders(t, c, i); len(got) != 3 || len(appinfo.MissingFrom(want, got)) > 0 {
		t.Errorf("after the spare's death, %q read it; want %q", got, want)
	}

	must(t, edit.Spec(t.Context(), c, i, func(s *appspec.Spec) { s.Replicas = 2 }))
	if got := secretReaders(t, c, i); !slices.Equal(got, want[:1]) {
		t.Errorf("the spares of two replicas get no secrets, but %q read them", got)
	}
}

func TestAFormerHostKnowsTheSecretsUntilTheyAreReplaced(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	must(t, edit.Spec(t.Context(), c, i, func(s *appspec.Spec) { s.Replicas = 3 }))
	host, former := n.Join("host", clienttest.Key(7)), n.Join("former", clienttest.Key(8))
	host.Publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	_, err := secrets.Set(t.Context(), c, i, "DB", []byte("tulip"), nil)
	must(t, err)
	for leftIn, want := range map[time.Duration][]string{time.Hour: {"former", "host"}, -time.Hour: {"host"}} {
		n.Past.Store([]history.PastEvent{{Time: time.Now().Add(leftIn), Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former.Key}}})
		if got := secretReaders(t, c, i); !slices.Equal(got, want) {
			t.Errorf("a host has left %v after the secret was set, and %q read it", leftIn, got)
		}
	}

	// One replica that waits does not take the secrets from another.
	n.Join("later", clienttest.Key(20)).Publish(i.ID, crdt.Claim{Slot: 1, Generation: 1, Phase: crdt.ClaimRunning})
	waits := crdt.Claim{Slot: 2, Generation: 1, Phase: crdt.ClaimClaimed}
	waits.SetReason(codes.Why{Code: codes.AwaitsSecrets}, crdt.AwaitsSecrets)
	n.Join("waits", clienttest.Key(10)).Publish(i.ID, waits)
	audience, err := readers.FindAudience(t.Context(), n.Dial(), n.Instance(c, i.ID))
	must(t, err)
	for name, want := range map[string]string{"later": "runs a replica, has its secrets", "waits": "runs a replica, can get its secrets"} {
		if !slices.ContainsFunc(audience.Readers, func(r readers.Reader) bool { return r.Name == name && r.Why == want }) {
			t.Errorf("want %s with %q in %+v", name, want, audience.Readers)
		}
	}
}

func TestALimitedKeyIsNotAddressedAsTheOwner(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	must(t, admin.SetDevice(t.Context(), c, crdt.Device{Key: stmt.KeyOf(clienttest.Key(7)), May: crdt.ScopeRead}))
	for start, caller := range map[string]*client.Client{"You can": c, "Its owner can": n.DialAs(clienttest.Key(7))} {
		a, err := readers.FindAudience(t.Context(), caller, i)
		must(t, err)
		if !strings.HasPrefix(a.Summary, start) {
			t.Errorf("want %q at the start of %q", start, a.Summary)
		}
	}
}

func TestAFormerHostMayHaveKeptWhatItHad(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	must(t, edit.Spec(t.Context(), c, i, func(s *appspec.Spec) { s.Replicas = 3 }))
	host, former := n.Join("host", clienttest.Key(7)), n.Join("former", clienttest.Key(8))
	host.Publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	_, err := secrets.Set(t.Context(), c, i, "DB", []byte("tulip"), nil)
	must(t, err)
	for kind, want := range map[string]string{
		history.KindReplicaLeft: "memory disk secrets traffic logs files settings",
		history.KindCopyLeft:    "disk secrets files settings",
		history.KindSecretsLeft: "secrets settings",
	} {
		n.Past.Store([]history.PastEvent{{Time: time.Now().Add(time.Hour), Kind: kind, Node: former.Key, Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former.Key}}})
		a, err := readers.FindAudience(t.Context(), c, i)
		must(t, err)
		if !slices.ContainsFunc(a.Readers, func(r readers.Reader) bool { return r.Key == former.Key && strings.Join(r.Reads, " ") == want }) ||
			!strings.Contains(a.Summary, "may have been kept by the operator of former.") {
			t.Errorf("after %s, want %q in %+v", kind, want, a)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
