package overview

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

const someID = "yl2tgsdvhpllryhp6rqf3g5cypptg6us"

func threeNodes() []api.Node {
	var nodes []api.Node
	for n := byte(1); n <= 3; n++ {
		nodes = append(nodes, api.Node{Key: stmt.Key{n}, Name: fmt.Sprint("n", n), Live: "alive"})
	}
	return nodes
}

func healthyApp() api.Instance {
	return api.Instance{
		ID: someID, Name: "web", Pack: "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi", Status: api.StatusSuccess, Code: codes.Ready,
		Desired: api.Desired{Replicas: 1, Phase: "running"}, Replicas: []api.Replica{{Node: stmt.Key{1}, Phase: "running", Ready: true, Code: codes.Ready}},
	}
}

func fail(i *api.Instance, status string, code codes.Code) {
	i.Status, i.Code, i.Replicas[0].Code, i.Replicas[0].Ready = status, code, code, false
}

// summary has a line for each concern, with its commands.
func summary(list []Concern) string {
	var lines []string
	for _, c := range list {
		line := fmt.Sprint(c.Severity, " ", c.Kind)
		for _, r := range c.Remedies {
			if r.Command != "" {
				line += "; " + strings.TrimPrefix(r.Command, "form ")
			}
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}

func TestConcernsAboutAnApp(t *testing.T) {
	for _, test := range []struct {
		change func(*api.Instance)
		want   string
	}{
		{func(*api.Instance) {}, ""},
		{func(i *api.Instance) { fail(i, api.StatusPending, codes.Starting) }, ""},
		{func(i *api.Instance) { fail(i, api.StatusSuccess, codes.SwitchedOff) }, ""},
		{func(i *api.Instance) { fail(i, api.StatusSuccess, codes.Stopped); i.Desired.Phase = "stopped" }, ""},
		{func(i *api.Instance) { fail(i, api.StatusFailure, codes.PortUnreachable) }, "critical failed; logs web; explain web"},
		{func(i *api.Instance) { fail(i, api.StatusFailure, codes.Exited); i.Replicas[0].CrashLoop = true }, "critical crash-loop; logs web; explain web"},
		{func(i *api.Instance) {
			i.Status, i.Code, i.Pack, i.Replicas[0].Undone = api.StatusFailure, codes.Undone, "CID", "it exits"
		}, "warning release-undone; logs web; update web CID --ready-within 30m; disk rollback web; explain web"},
		{func(i *api.Instance) {
			fail(i, api.StatusFailure, codes.Undone)
			i.Pack, i.Replicas[0].Undone = "CID", "it exits"
		}, "critical release-undone; logs web; update web CID --ready-within 30m; explain web"},
		{func(i *api.Instance) { i.Code, i.Desired.Replicas = codes.NoMemory, 3 }, "warning shortage; member invite --role node; scale web 1; explain web"},
		{func(i *api.Instance) { i.Code, i.Desired.Replicas = codes.Exited, 2 }, "warning degraded; logs web; explain web"},
		{func(i *api.Instance) {
			fail(i, api.StatusFailure, codes.NoNode)
			i.Spec.Operators, i.Replicas[0].Live = []stmt.Key{{1}}, "dead"
		}, "critical waits-for-node; node ls; explain web"},
		{func(i *api.Instance) { fail(i, api.StatusFailure, codes.NoNode); i.Spec.Operators = []stmt.Key{{1}} }, "critical shortage; explain web"},
		{func(i *api.Instance) {
			fail(i, api.StatusFailure, codes.NodeSilent)
			i.Spec.Backups.Keep, i.Replicas[0].Live = "7", "dead"
		}, "critical waits-for-node; node ls; restore --instance web; explain web"},
		{func(i *api.Instance) {
			fail(i, api.StatusPending, codes.AwaitsCopy)
			i.Protection, i.Replicas[0].Live = []api.Protection{{HolderAbsent: true, Successor: stmt.Key{2}, Wanted: 2, Epoch: 1}}, "dead"
		}, "critical awaits-takeover; explain web"},
		{func(i *api.Instance) {
			i.Status, i.Code, i.Desired.Replicas = api.StatusPending, codes.AwaitsNode, 2
			i.Replicas = append(i.Replicas, api.Replica{Node: stmt.Key{2}, Slot: 1, Live: "dead"})
		}, "warning awaits-takeover; explain web"},
		{func(i *api.Instance) { fail(i, api.StatusPending, codes.AwaitsData) }, "critical data-missing; logs web; explain web"},
		{func(i *api.Instance) { i.Code = codes.KeepsSize }, "notice keeps-size; disk ls web"},
		{func(i *api.Instance) { i.Code = codes.DiskFull }, "warning remark; logs web; explain web"},
		{func(i *api.Instance) { fail(i, api.StatusPending, codes.Held); i.Spec.HeldFor = []string{"TOKEN", "*"} },
			"critical secrets-missing; secret set web TOKEN; secret ls web; explain web"},
		{func(i *api.Instance) { fail(i, api.StatusPending, codes.AwaitsSecrets) }, "critical secrets-missing; secret sync web; explain web"},
		{func(i *api.Instance) {
			fail(i, api.StatusFailure, codes.NeedsTakeover)
			i.Protection = []api.Protection{{HolderAbsent: true, NeedsOwner: true, NeedsAcceptLoss: true, Successor: stmt.Key{2}, Wanted: 2, Epoch: 1}}
		}, "critical needs-takeover; takeover web/0 --accept-loss; node ls; explain web"},
		{func(i *api.Instance) { i.Protection = []api.Protection{{Wanted: 2, Epoch: 1}} }, "critical no-copy-in-step; inspect web"},
		{func(i *api.Instance) { i.Protection = []api.Protection{{Wanted: 2, InStep: 1, Epoch: 1}} }, "warning copies-missing; inspect web"},
		{func(i *api.Instance) {
			i.Protection = []api.Protection{{Wanted: 4, InStep: 2, Epoch: 1, Automatic: true}}
		}, ""}, // every node has one
		{func(i *api.Instance) { i.Protection = []api.Protection{{Wanted: 2, InStep: 2, Epoch: 1}} }, "notice manual-takeover; node add USER@HOST --witness"},
		{func(i *api.Instance) {
			i.Protection = []api.Protection{{Wanted: 2, InStep: 2, Epoch: 1, LacksRoom: true}}
		}, "warning no-takeover; explain web"},
		{func(i *api.Instance) {
			i.Spec.Labels, i.Spec.Frozen, i.Simulated = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}, true, true
		}, "warning unprotected; inspect web\nwarning frozen; restart web\nnotice no-copies; update web --replicate sync"},
		// A node may send any name.
		{func(i *api.Instance) { fail(i, api.StatusFailure, codes.FetchFailed); i.Name = "web; echo" }, "critical failed; logs " + someID + "; explain " + someID},
		{func(i *api.Instance) { fail(i, api.StatusFailure, codes.Exited); i.Name, i.ID = "a b", "c d" }, "critical failed"},
	} {
		i := healthyApp()
		test.change(&i)
		if got := summary(findConcerns(&client.Client{}, false, api.Self{Node: threeNodes()[0]}, threeNodes(), []api.Instance{i})); got != test.want {
			t.Errorf("got\n%s\nwant\n%s", got, test.want)
		}
	}
}

func TestAMissingCopyNamesItsStandbyAndNoTakeover(t *testing.T) {
	i := healthyApp()
	i.Protection = []api.Protection{{
		Wanted: 2, InStep: 1, Epoch: 1, Text: "1 of 2 standbys in step; the death of n1 would lose nothing, and a takeover would need the owner: form takeover web",
		Copies: []api.Copy{{Node: stmt.Key{2}, State: crdt.CopyInStep}, {Node: stmt.Key{3}, State: crdt.CopyLost, Problem: "its node does not answer"}},
	}}
	got := findConcerns(&client.Client{}, false, api.Self{Node: threeNodes()[0]}, threeNodes(), []api.Instance{i})
	if want := "web lacks a copy: 1 of 2 standbys in step; the copy on n3 is lost: its node does not answer"; len(got) != 1 || got[0].Text != want {
		t.Errorf("got %+v, want the text %q", got, want)
	}
}

func TestConcernsOfAnOperatorWithoutAKey(t *testing.T) {
	crashed, namesake := healthyApp(), healthyApp()
	fail(&crashed, api.StatusFailure, codes.Exited)
	namesake.ID = "another"
	nodes := append(threeNodes(), api.Node{Key: stmt.Key{4}, Name: "n4", Live: "alive", Twin: "?"})
	nodes[0].Live, nodes[2].Live = "dead", "dead"
	self := api.Self{Node: nodes[1], Warnings: []string{"no KVM; load the module"}}
	got := summary(findConcerns(&client.Client{}, true, self, nodes, []api.Instance{crashed, namesake}))
	want := "critical failed; explain " + someID + `
warning node-dead; node status n1
warning node-dead; node status n3; node forget n3
warning node-twin; node status n4
notice node-warning; doctor`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestPathsAreThoseThatTheNodeKnows(t *testing.T) {
	nodes := append(threeNodes(), api.Node{Key: stmt.Key{4}, Live: "dead"}, api.Node{Key: stmt.Key{5}, Live: "alive"})
	self, now := nodes[0].Key, time.Now()
	peers := []api.Peer{
		{ID: nodes[1].Key.String(), Direct: true, Latency: 0.5}, {ID: nodes[2].Key.String(), Latency: 0.25},
		{ID: nodes[3].Key.String(), Direct: true}, {ID: stmt.Key{9}.String(), Role: "client", Direct: true},
	}
	mesh := api.Mesh{Peers: []api.MeshPeer{
		{Kind: "node", Node: nodes[1].Key, Path: api.PathPunched, Latency: 0.125, Handshake: &now}, {Kind: "node", Node: nodes[4].Key, Path: api.PathDirect},
	}}
	want := []Path{{From: self, To: nodes[2].Key, Relayed: true, Latency: 0.25}, {From: self, To: nodes[1].Key, Mesh: true, Latency: 0.125}}
	if got := findPaths(self, nodes, mesh, peers); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAnAppWithOneHostIsAdvisedToNameMore(t *testing.T) {
	i := healthyApp()
	i.Spec.Operators, i.Protection = []stmt.Key{{1}}, []api.Protection{{Wanted: 2, Epoch: 1}}
	got := findConcerns(&client.Client{}, false, api.Self{Node: threeNodes()[0]}, threeNodes(), []api.Instance{i})
	if len(got) != 1 || !strings.Contains(got[0].Remedies[0].Text, "name more hosts") {
		t.Errorf("got %+v", got)
	}
}
