package readers

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestAKeyWithAllScopesIsNotDescribedAsTheOwner(t *testing.T) {
	got := ListKeys([]crdt.Device{{May: crdt.ScopeAll}}, appspec.Spec{Name: "web"})
	if len(got) != 1 || !got[0].Secrets || got[0].Why != "may deploy it, run commands in it, and read its volumes" {
		t.Errorf("the readers are %+v", got)
	}
}

func TestADelegateThatIsNoKeyOfTheOwnerIsAReader(t *testing.T) {
	ci, partner := stmt.KeyOf(clienttest.Key(7)), stmt.KeyOf(clienttest.Key(8))
	got := ListKeys([]crdt.Device{{Key: ci, May: crdt.ScopeDeploy + "web"}}, appspec.Spec{Name: "web", Delegates: []stmt.Key{ci, partner}})
	if len(got) != 2 || got[1].Kind != ReaderDelegate || got[1].Key != partner || !got[1].Secrets || slices.Contains(got[1].Reads, PartSecrets) {
		t.Errorf("the readers are %+v", got)
	}
}

func TestANodesWordCanAddAReaderButCannotHideOne(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	host, other := n.Join("host", clienttest.Key(7)), n.Join("other", clienttest.Key(8))
	host.Publish(i.ID, crdt.Claim{Generation: 1, Phase: crdt.ClaimRunning})
	i.Replicas = []api.Replica{{Node: other.Key}} // the connected node lies about where it runs

	audience, err := FindAudience(t.Context(), c, i)
	must(t, err)
	readers := audience.Readers
	var got []string
	for _, r := range readers {
		if r.Kind == ReaderNode {
			got = append(got, fmt.Sprint(r.Name, " ", r.Why, " ", r.Reported))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, []string{"host runs a replica false", "other runs a replica true"}) {
		t.Errorf("the nodes are %q", got)
	}

	// It also lists no node at all.
	signed, err := hosting.LoadMembers(t.Context(), c, i.Owner)
	must(t, err)
	spec, _ := signed.Instance(i.ID)
	former := stmt.KeyOf(clienttest.Key(9))
	nodes := nodeFacts{hosts: hosting.List{Spec: spec}, signed: signed, secrets: []crdt.Secret{{To: []stmt.Key{former}}}}.listReaders()
	if len(nodes) != 2 || nodes[0].Key != host.Key || !slices.Equal(nodes[0].Reads, allParts) || nodes[1].Key != former || nodes[1].Why != "has its secrets" {
		t.Errorf("without a list of nodes, the readers are %+v", nodes)
	}
}

func TestAStandbyIsProvenByItsOwnStatement(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	n.Join("standby", clienttest.Key(7)).Publish(i.ID, crdt.Claim{CopyOnly: true, Copy: &crdt.Copy{Origin: 7, Epoch: clienttest.FirstEpoch, HasCopy: true, Whole: true}})

	audience, err := FindAudience(t.Context(), c, i)
	must(t, err)
	readers := audience.Readers
	at := slices.IndexFunc(readers, func(r Reader) bool { return r.Name == "standby" })
	if at < 0 || readers[at].Why != "keeps a copy" || readers[at].Reported {
		t.Errorf("the readers are %+v", readers)
	}
}

func TestTheSummaryNamesWhoCanReadTheData(t *testing.T) {
	owner := stmt.KeyOf(clienttest.OwnerKey)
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
		grant    *appspec.Grant
		isLocked bool
		want     string
	}{
		"ordinary":     {nil, false, plain},
		"UNPROTECTED":  {&appspec.Grant{Simulated: true}, false, plain},
		"confidential": {&appspec.Grant{}, false, "You and 1 limited key can read the data of web."},
		"locked":       {&appspec.Grant{}, true, "Only you can read the data of web."},
	} {
		spec := appspec.Spec{Name: "web", Grant: c.grant, Owner: owner}
		readers := limitReaders(parties(), spec, c.isLocked)
		if got := summarizeReaders(Audience{Readers: readers, IsOwner: true}, spec); got != c.want {
			t.Errorf("%s: %s", name, got)
		}
		if strings.Contains(readers[2].Why, "UNPROTECTED") != (name == "UNPROTECTED") {
			t.Errorf("%s: the host %s", name, readers[2].Why)
		}
	}
}

func TestTheSummarySaysWhenFormerHostsMayBeMissing(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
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
		n.Past.Store(test.past)
		a, err := FindAudience(t.Context(), c, i)
		must(t, err)
		if strings.Contains(a.Summary, "may be missing") != test.hasGap {
			t.Errorf("%s: %s", name, a.Summary)
		}
	}
}

func TestAVoterKeepsNoCopy(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	n.Join("voter", clienttest.Key(7)).Publish(i.ID, crdt.Claim{CopyOnly: true, Copy: &crdt.Copy{Origin: 7, Epoch: clienttest.FirstEpoch}})

	audience, err := FindAudience(t.Context(), c, i)
	must(t, err)
	readers := audience.Readers
	at := slices.IndexFunc(readers, func(r Reader) bool { return r.Name == "voter" })
	if at < 0 || readers[at].Why != "votes on takeovers" || hasData(readers[at].Reads) {
		t.Errorf("the readers are %+v", readers)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
