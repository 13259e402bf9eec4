package main

import (
	"crypto/ed25519"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

var namedHosts = map[string]string{nodelabel.Hosts: nodelabel.HostsNamed}

func (h *home) addNodeRecord(key ed25519.PrivateKey, n crdt.Node) stmt.Key {
	h.t.Helper()
	out, err := crdt.NewRegisters(key, testNet, 1).Node(crdt.NewState(testNet, stmt.Key{}, crdt.NewModel()), n)
	must(h.t, err)
	h.submit(out[0].Statement().Raw)
	return stmt.KeyOf(key)
}

// wantOutput ignores the widths of columns.
func (h *home) wantOutput(command string, parts ...string) string {
	h.t.Helper()
	code, out, talk := h.form(strings.Fields(command)...)
	all := strings.Join(strings.Fields(out+talk), " ")
	if code != api.ExitOK || slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(all, part) }) {
		h.t.Errorf("form %s exits with %d, want 0 and %q in:\n%s%s", command, code, parts, out, talk)
	}
	return all
}

func TestReadersIncludeIngressesLaterHostsAndFormerHosts(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Name: "former", Addrs: h.daemon.addrs}))
	h.daemon.disks = []api.Disk{{State: api.DiskVolumesLeft}}
	first, later := h.addNodeRecord(testKey(2), crdt.Node{Name: "first", Labels: namedHosts}), h.addNodeRecord(testKey(3), crdt.Node{Name: "later", Labels: namedHosts})
	h.addNodeRecord(testKey(4), crdt.Node{Name: "front", Labels: map[string]string{nodelabel.Ingress: "on"}})
	h.addNodeRecord(testKey(5), crdt.Node{Name: "closed", Labels: map[string]string{nodelabel.Ingress: "on", nodelabel.Hosts: nodelabel.HostsNamed, nodelabel.Accept: "keys:"}})
	id := h.addInstance(appspec.Spec{
		Name: "shop", Replicas: 2, Operators: []stmt.Key{first, later},
		Expose: []string{"80/tcp public"},
		Labels: namedHosts,
	})
	h.addInstance(appspec.Spec{Name: "db", Replicas: 1, Expose: []string{"5432/tcp"}})
	h.addClaim(testKey(2), id, 0, crdt.ClaimRunning)
	if code, _, talk := h.formWithStdin("value", "secret", "set", "shop", "DB"); code != api.ExitOK {
		t.Fatal(talk)
	}
	h.addClaim(testKey(3), id, 1, crdt.ClaimRunning)

	nodes := []string{"first runs a replica, has its secrets", "later runs a replica, has its secrets", "former is a former host that still stores disks or volumes"}
	if all := h.wantOutput("manage inspect shop", append(nodes, "front is an ingress")...); strings.Contains(all, "closed") {
		t.Errorf("an ingress that does not serve the owner is listed: %s", all)
	}
	if all := h.wantOutput("secret ls shop", append(nodes, "2 nodes no")...); strings.Contains(all, "front") {
		t.Errorf("an ingress is listed with the secrets: %s", all)
	}
	if all := h.wantOutput("manage inspect db", "who can read it"); strings.Contains(all, "ingress") {
		t.Errorf("an ingress is listed without a public port: %s", all)
	}
}
