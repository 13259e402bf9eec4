package servers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// requireVerdict checks that a load has each wanted text, or that it has no loss and no warning if none is wanted.
func requireVerdict(t *testing.T, name string, l load, wanted ...string) {
	t.Helper()
	got := ""
	for _, lost := range l.losses {
		got += "loses " + lost.text + "\nhint: " + lost.hint.String() + "\n"
	}
	for _, warning := range l.warnings {
		got += "warns " + warning.String() + "\n"
	}
	if len(wanted) == 0 && got != "" || strings.Contains(got, "loses ") != strings.Contains(strings.Join(wanted, ""), "loses ") {
		t.Errorf("%s: %q, want %q", name, got, wanted)
	}
	for _, want := range wanted {
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q lacks %q", name, got, want)
		}
	}
}

func TestRemovalKeepsTheVolumesOfDeletedInstances(t *testing.T) {
	type list = []api.LeftVolumes
	volumes := func(origin, epoch uint64, isStandby bool) list {
		return list{{ID: "a-0", Name: "solo", Origin: origin, Epoch: epoch, Standby: isStandby}}
	}
	lost := []string{"loses the volumes of the deleted solo/0", "form restore --deleted solo", "form disk erase solo"}
	for name, c := range map[string]struct {
		here, elsewhere list
		want            []string
	}{
		"none here":                     {nil, volumes(0, 0, false), nil},
		"the only ones":                 {volumes(0, 0, false), nil, lost},
		"a namesake's are elsewhere":    {volumes(7, 1, false), list{{ID: "b-0", Name: "solo", Origin: 7, Epoch: 1}}, lost},
		"unrelated ones are elsewhere":  {volumes(0, 0, false), volumes(0, 0, false), lost},
		"a former holder is elsewhere":  {volumes(7, 2, false), volumes(7, 1, false), lost},
		"the last standby":              {volumes(7, 1, true), nil, lost},
		"a standby is elsewhere":        {volumes(7, 1, false), volumes(7, 1, true), []string{"warns only a standby's copy of the deleted solo/0"}},
		"the holder is elsewhere":       {volumes(7, 1, true), volumes(7, 1, false), nil},
		"a standby that had no copy":    {volumes(0, 0, true), volumes(7, 1, false), nil},
		"the next holder is elsewhere":  {volumes(7, 1, false), volumes(7, 2, false), nil},
		"a second standby is elsewhere": {volumes(7, 1, true), volumes(7, 1, true), nil},
	} {
		var w weigher
		w.addDeleted(c.here, c.elsewhere)
		requireVerdict(t, name, w.load, c.want...)
	}
}

func TestRemovalNamesTheDisksThatARollbackNeeds(t *testing.T) {
	warning := []string{"warns the set-aside disks and checkpoints of web"}
	for state, want := range map[string][]string{api.DiskInUse: nil, api.DiskVolumes: nil, api.DiskAside: warning, api.DiskCheckpoint: warning, api.DiskVolumesLeft: warning} {
		var w weigher
		w.addEarlierDisks(api.Instance{Name: "web"}, []client.NodeDisk{{State: state}})
		requireVerdict(t, state, w.load, want...)
	}
}

func TestRemovalOfAnIngressNamesItsSites(t *testing.T) {
	here, there, dead := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	type urls = []api.PublicURL
	domain := func(nodes ...stmt.Key) api.PublicURL {
		return api.PublicURL{URL: "https://example.org/api", Own: true, Nodes: nodes}
	}
	given := func(host string, node stmt.Key) api.PublicURL {
		return api.PublicURL{URL: "https://" + host, Nodes: []stmt.Key{node}}
	}
	const unserved = "no other ingress serves web at example.org\n"
	refusal, warning := []string{"loses " + unserved, "--ingress"}, []string{"warns " + unserved, "--ingress"}
	for name, c := range map[string]struct {
		public                    urls
		isStopped, isDead, isLast bool
		want                      []string
	}{
		"no ingress":                 {public: urls{domain(there)}},
		"the only ingress":           {public: urls{domain(here)}, want: refusal},
		"the other one is dead":      {public: urls{domain(here, dead)}, want: refusal},
		"the other lacks the domain": {public: urls{domain(here), given("web.b.test", there)}, want: refusal},
		"a stopped site":             {public: urls{domain(here)}, isStopped: true, want: warning},
		"a dead ingress":             {public: urls{domain(here)}, isDead: true, want: warning},
		"the last node":              {public: urls{domain(here)}, isLast: true, want: warning},
		"a second ingress":           {public: urls{domain(here, there)}, want: []string{"warns this node will no longer serve web at example.org", "point those records at two"}},
		"only a given name":          {public: urls{given("web.a.test", here)}, want: []string{"loses no other ingress serves web at web.a.test"}},
		"another given name":         {public: urls{given("web.a.test", here), given("web.b.test", there)}, want: []string{"warns web will no longer answer at https://web.a.test"}},
	} {
		w := weigher{node: api.Node{Key: here}, isDead: c.isDead}
		if !c.isLast {
			w.nodes = []api.Node{{Key: there}}
		}
		i := api.Instance{Name: "web", Public: c.public, Replicas: []api.Replica{{Node: there}}}
		if c.isStopped {
			i.Replicas[0].Phase = string(crdt.ClaimStopped)
		}
		w.addSites(i, func(stmt.Key) string { return "two" })
		requireVerdict(t, name, w.load, c.want...)
	}
}

func TestHintNamesWhyAnAppCannotMove(t *testing.T) {
	here := stmt.Key{1}
	full := []api.Node{{Key: stmt.Key{2}, FreeMemory: new(uint64(0))}}
	for want, c := range map[string]struct {
		nodes, eligible []api.Node
		hosts           []stmt.Key
	}{
		"first add a server":   {hosts: []stmt.Key{here}},
		"a server with room":   {nodes: full, eligible: full},
		"form update pin --on": {nodes: full, hosts: []stmt.Key{here}},
		"form explain pin":     {nodes: full},
	} {
		w := weigher{node: api.Node{Key: here}, nodes: c.nodes}
		w.add(api.Instance{Name: "pin", Replicas: []api.Replica{{Node: here}}, Spec: api.Spec{MemoryBytes: 1, Operators: c.hosts}}, c.eligible)
		requireVerdict(t, want, w.load, "loses no other node can run pin/0", want)
	}
}

func TestRemovalWarnsOfWeakerProtection(t *testing.T) {
	here := stmt.Key{1}
	others := []api.Node{{Key: stmt.Key{2}}, {Key: stmt.Key{3}}, {Key: stmt.Key{4}}}
	for left, want := range map[int][]string{1: {"warns db will have only one copy"}, 2: {"warns with two nodes left", "form takeover"}, 3: nil} {
		i := api.Instance{Name: "db", Protection: []api.Protection{{Holder: others[0].Key, Copies: []api.Copy{{Node: here, State: crdt.CopyInStep}}, Automatic: left > 1}}}
		w := weigher{node: api.Node{Key: here}, nodes: others[:left]}
		w.addTakeover(i)
		w.add(i, w.nodes)
		requireVerdict(t, fmt.Sprint(left, " nodes left"), w.load, want...)
	}
}
