package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// update --voters replaces the voters and starts a new term. The contract keep refuses it.
func TestUpdateVoters(t *testing.T) {
	h := newHome(t)
	self := stmt.KeyOf(testKey(9))
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30}}))
	plain := h.addInstance(appspec.Spec{Name: "plain", Replicas: 1})
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1, Voters: []stmt.Key{{1}, {2}, {3}}, Partition: appspec.PartitionFence})
	code, out, talk := h.form("manage", "update", "web", "--voters", "auto")
	s := h.spec(id)
	if code != api.ExitOK || out != "web: updating\n" || s.Term != 1 || !slices.Contains(s.Voters, self) || s.Recreate != 0 {
		t.Errorf("exit %d, %q, %q: %+v", code, out, talk, s)
	}
	if !strings.Contains(talk, "most of the previous voters are unreachable") {
		t.Errorf("no warning that the previous voters may be unreachable: %q", talk)
	}
	if code, _, talk := h.form("manage", "update", "plain", "--voters", "auto"); code != api.ExitUsage || h.spec(plain).Voters != nil {
		t.Errorf("--voters should be refused with the contract keep: exit %d, %q", code, talk)
	}
	if code, _, talk := h.form("manage", "update", "web", "--replicas", "2"); code != api.ExitOK || h.spec(id).Term != 1 {
		t.Errorf("exit %d, %q: %+v", code, talk, h.spec(id))
	}
}

func TestTheWarningAboutVotersCountsTheHosts(t *testing.T) {
	h := newHome(t)
	var hosts []stmt.Key
	for n := range byte(4) {
		hosts = append(hosts, h.addNodeRecord(testKey(2+n), crdt.Node{Labels: namedHosts, Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30}}))
	}
	h.addInstance(appspec.Spec{
		Name: "db", Replicas: 1, Voters: hosts[:1], Operators: hosts[:2],
		Partition: appspec.PartitionFence,
		Labels:    namedHosts,
	})
	h.wantMessage("manage update db --voters auto", api.ExitOK, "1 voter among its 2 hosts", "name three or more hosts")
}
