package client

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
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
		if got := summarizeReaders(readers, spec, true); got != c.want {
			t.Errorf("%s: %s", name, got)
		}
		if strings.Contains(readers[2].Why, "UNPROTECTED") != (name == "UNPROTECTED") {
			t.Errorf("%s: the host %s", name, readers[2].Why)
		}
	}
}
