package client

import (
	"crypto/ed25519"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
)

func TestAKeyWithAllScopesIsNotDescribedAsTheOwner(t *testing.T) {
	got := keyReaders([]crdt.Device{{May: crdt.ScopeAll}}, crdt.Spec{Name: "web"})
	if len(got) != 1 || !got[0].Secrets || got[0].Why != "may deploy it, run commands in it, and read its volumes" {
		t.Errorf("the readers are %+v", got)
	}
}

func TestADelegateThatIsNoKeyOfTheOwnerIsAReader(t *testing.T) {
	ci, partner := stmt.KeyOf(testKey(7)), stmt.KeyOf(testKey(8))
	got := keyReaders([]crdt.Device{{Key: ci, May: crdt.ScopeDeploy + "web"}}, crdt.Spec{Name: "web", Delegates: []stmt.Key{ci, partner}})
	if len(got) != 2 || got[1].Kind != ReaderDelegate || got[1].Key != partner || !got[1].Secrets || slices.Contains(got[1].Reads, PartSecrets) {
		t.Errorf("the readers are %+v", got)
	}
}

func TestANodesWordCanAddAReaderButCannotHideOne(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	host, other := n.join("host", testKey(7), false), n.join("other", testKey(8), false)
	host.publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	i.Replicas = []api.Replica{{Node: other.key}} // the connected node lies about where it runs

	readers, err := c.Readers(t.Context(), i)
	must(t, err)
	var got []string
	for _, r := range readers {
		if r.Kind == ReaderNode {
			got = append(got, fmt.Sprint(r.Name, " ", r.Why, " ", r.Reported))
		}
	}
	if slices.Sort(got); !slices.Equal(got, []string{"host runs a replica false", "other runs a replica true"}) {
		t.Errorf("the nodes are %q", got)
	}

	// It also lists no node at all.
	signed, err := c.loadMembers(t.Context(), i.Owner)
	must(t, err)
	spec, _ := signed.Instance(i.ID)
	former := stmt.KeyOf(testKey(9))
	nodes := nodeFacts{hosts: hostList{spec: spec}, signed: signed, secrets: []crdt.Secret{{To: []stmt.Key{former}}}}.listReaders()
	if len(nodes) != 2 || nodes[0].Key != host.key || !slices.Equal(nodes[0].Reads, allParts) || nodes[1].Key != former || nodes[1].Why != "has its secrets" {
		t.Errorf("without a list of nodes, the readers are %+v", nodes)
	}
}

func TestAStandbyIsProvenByItsOwnStatement(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	n.join("standby", testKey(7), false).publish(i.ID, crdt.Claim{CopyOnly: true, Copy: &crdt.Copy{Origin: 7, Epoch: firstEpoch, HasCopy: true, Whole: true}})

	readers, err := c.Readers(t.Context(), i)
	must(t, err)
	at := slices.IndexFunc(readers, func(r Reader) bool { return r.Name == "standby" })
	if at < 0 || readers[at].Why != "keeps a copy" || readers[at].Reported {
		t.Errorf("the readers are %+v", readers)
	}
}

func TestTheSummaryNamesWhoCanReadTheData(t *testing.T) {
	owner := stmt.KeyOf(ownerKey)
	parties := func() []Reader {
		return []Reader{
			Reader{Kind: ReaderOwner, Key: owner}.reading(allParts, nil),
			Reader{Kind: ReaderKey, Name: "shell"}.reading(allParts, nil),
			Reader{Kind: ReaderNode, Name: "berlin"}.reading(allParts, nil),
			Reader{Kind: ReaderNode, Name: "front"}.reading([]string{PartTraffic}, nil),
			Reader{Kind: ReaderNode, Name: "paris"}.reading(nil, allParts),
		}
	}
	const plain = "You, the operator of berlin and 1 limited key can read the data of web. It is also within the reach of the operator of paris."
	for name, c := range map[string]struct {
		grant    *crdt.Grant
		isLocked bool
		want     string
	}{
		"ordinary":     {nil, false, plain},
		"UNPROTECTED":  {&crdt.Grant{Simulated: true}, false, plain},
		"confidential": {&crdt.Grant{}, false, "You and 1 limited key can read the data of web."},
		"locked":       {&crdt.Grant{}, true, "Only you can read the data of web."},
	} {
		spec := crdt.Spec{Name: "web", Owner: owner, Grant: c.grant}
		readers := limitReaders(parties(), spec, c.isLocked)
		if got := summarizeReaders(Audience{Readers: readers, IsOwner: true}, spec); got != c.want {
			t.Errorf("%s: %s", name, got)
		}
		if strings.Contains(readers[2].Why, "UNPROTECTED") != (name == "UNPROTECTED") {
			t.Errorf("%s: the host %s", name, readers[2].Why)
		}
	}
}

// secretReaders returns the sorted names of the nodes that the audience of an instance shows with its secrets.
func secretReaders(t *testing.T, c *Client, i api.Instance) (names []string) {
	t.Helper()
	readers, err := c.Readers(t.Context(), i)
	must(t, err)
	for _, r := range readers {
		if r.Kind == ReaderNode && slices.Contains(r.Reads, PartSecrets) {
			names = append(names, r.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestTheSpareOfASingleReplicaHasItsSecrets(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	host := n.join("a-host", testKey(7), false)
	for k := range byte(5) {
		n.join(fmt.Sprint("node", k), testKey(20+k), false)
	}
	host.publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	told, err := c.SetSecret(t.Context(), i, "DB", []byte("tulip"), nil)
	must(t, err)
	spare := func() stmt.Key { // as the nodes choose it
		v := n.state.View()
		spec, _ := v.Instance(i.ID)
		return n.world(v).Standbys(&spec)[0]
	}
	first := spare()
	want := []string{"a-host", c.NodeName(t.Context(), first)}
	if got := secretReaders(t, c, i); !slices.Equal(got, want) || told != 2 {
		t.Errorf("the secret is set for %d nodes, and %q read it; want %q", told, got, want)
	}

	n.dead.Store(first, true) // its disk still has them
	want = append(want, c.NodeName(t.Context(), spare()))
	if got := secretReaders(t, c, i); len(got) != 3 || len(MissingFrom(want, got)) > 0 {
		t.Errorf("after the spare's death, %q read it; want %q", got, want)
	}

	must(t, c.Change(t.Context(), i, func(s *crdt.Spec) { s.Replicas = 2 }))
	if got := secretReaders(t, c, i); !slices.Equal(got, want[:1]) {
		t.Errorf("the spares of two replicas get no secrets, but %q read them", got)
	}
}

func TestAFormerHostKnowsTheSecretsUntilTheyAreReplaced(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	must(t, c.Change(t.Context(), i, func(s *crdt.Spec) { s.Replicas = 3 }))
	host, former := n.join("host", testKey(7), false), n.join("former", testKey(8), false)
	host.publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	_, err := c.SetSecret(t.Context(), i, "DB", []byte("tulip"), nil)
	must(t, err)
	for leftIn, want := range map[time.Duration][]string{time.Hour: {"former", "host"}, -time.Hour: {"host"}} {
		n.past.Store([]history.PastEvent{{Time: time.Now().Add(leftIn), Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former.key}}})
		if got := secretReaders(t, c, i); !slices.Equal(got, want) {
			t.Errorf("a host has left %v after the secret was set, and %q read it", leftIn, got)
		}
	}

	// One replica that waits does not take the secrets from another.
	n.join("later", testKey(20), false).publish(i.ID, crdt.Claim{Slot: 1, Generation: 1, Phase: crdt.ClaimRunning})
	waits := crdt.Claim{Slot: 2, Generation: 1, Phase: crdt.ClaimClaimed}
	waits.SetReason(codes.Why{Code: codes.AwaitsSecrets}, crdt.AwaitsSecrets)
	n.join("waits", testKey(10), false).publish(i.ID, waits)
	readers, err := n.dial().Readers(t.Context(), n.instance(c, i.ID))
	must(t, err)
	for name, want := range map[string]string{"later": "runs a replica, has its secrets", "waits": "runs a replica, can get its secrets"} {
		if !slices.ContainsFunc(readers, func(r Reader) bool { return r.Name == name && r.Why == want }) {
			t.Errorf("want %s with %q in %+v", name, want, readers)
		}
	}
}

// dialAs returns a client on the node's socket that acts for the owner with another key.
func (n *node) dialAs(key ed25519.PrivateKey) *Client {
	c := n.dial()
	cfg := c.cfg
	cfg.ActsFor, cfg.Key = stmt.KeyOf(ownerKey), func() (ed25519.PrivateKey, error) { return key, nil }
	limited, err := Dial(n.t.Context(), cfg)
	must(n.t, err)
	n.t.Cleanup(func() { must(n.t, limited.Close()) })
	return limited
}

func TestALimitedKeyIsNotAddressedAsTheOwner(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	must(t, c.SetDevice(t.Context(), crdt.Device{Key: stmt.KeyOf(testKey(7)), May: crdt.ScopeRead}))
	for start, caller := range map[string]*Client{"You can": c, "Its owner can": n.dialAs(testKey(7))} {
		a, err := caller.Audience(t.Context(), i)
		if must(t, err); !strings.HasPrefix(a.Summary, start) {
			t.Errorf("want %q at the start of %q", start, a.Summary)
		}
	}
}

func TestAFormerHostMayHaveKeptWhatItHad(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	must(t, c.Change(t.Context(), i, func(s *crdt.Spec) { s.Replicas = 3 }))
	host, former := n.join("host", testKey(7), false), n.join("former", testKey(8), false)
	host.publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	_, err := c.SetSecret(t.Context(), i, "DB", []byte("tulip"), nil)
	must(t, err)
	for kind, want := range map[string]string{
		history.KindReplicaLeft: "memory disk secrets traffic logs files settings",
		history.KindCopyLeft:    "disk secrets files settings",
		history.KindSecretsLeft: "secrets settings",
	} {
		n.past.Store([]history.PastEvent{{Time: time.Now().Add(time.Hour), Kind: kind, Node: former.key, Instance: i.ID, Owner: i.Owner, Before: []stmt.Key{former.key}}})
		a, err := c.Audience(t.Context(), i)
		must(t, err)
		if !slices.ContainsFunc(a.Readers, func(r Reader) bool { return r.Key == former.key && strings.Join(r.Reads, " ") == want }) ||
			!strings.Contains(a.Summary, "may have been kept by the operator of former.") {
			t.Errorf("after %s, want %q in %+v", kind, want, a)
		}
	}
}

func TestTheSummarySaysWhenFormerHostsMayBeMissing(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	self, err := c.API().Node(t.Context())
	must(t, err)
	now := time.Now()
	started := history.PastEvent{Time: now, Kind: history.KindReplicaStarted, Instance: i.ID, Owner: i.Owner}
	created := history.PastEvent{Time: now, Kind: history.KindInstanceCreated, Instance: i.ID, Owner: i.Owner}
	restarted := history.PastEvent{Time: now.Add(time.Minute), Kind: history.KindFormdStarted, Node: self.Node.Key}
	for name, test := range map[string]struct {
		past   []history.PastEvent
		hasGap bool
	}{
		"the node saw it all":   {[]history.PastEvent{started, created}, false},
		"the node joined later": {[]history.PastEvent{started}, true},
		"the node was down":     {[]history.PastEvent{started, created, restarted}, true},
	} {
		n.past.Store(test.past)
		a, err := c.Audience(t.Context(), i)
		if must(t, err); strings.Contains(a.Summary, "may be missing") != test.hasGap {
			t.Errorf("%s: %s", name, a.Summary)
		}
	}
}

func TestAVoterKeepsNoCopy(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("web")
	n.join("voter", testKey(7), false).publish(i.ID, crdt.Claim{CopyOnly: true, Copy: &crdt.Copy{Origin: 7, Epoch: firstEpoch}})

	readers, err := c.Readers(t.Context(), i)
	must(t, err)
	at := slices.IndexFunc(readers, func(r Reader) bool { return r.Name == "voter" })
	if at < 0 || readers[at].Why != "votes on takeovers" || hasData(readers[at].Reads) {
		t.Errorf("the readers are %+v", readers)
	}
}
