package main

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// A node is named by its peer ID or the end of it. Forgetting a live node needs --force.
func TestNodeForget(t *testing.T) {
	h := newHome(t)
	must(t, h.daemon.SetNode(context.Background(), crdt.Node{}))
	here, other := stmt.KeyOf(testKey(9)), stmt.KeyOf(testKey(8))
	for _, tt := range []struct {
		args   string
		exit   int
		says   string
		forgot []stmt.Key
	}{
		{"forget " + other.String(), api.ExitOK, other.String() + "\n", []stmt.Key{other}},
		{"forget --json " + other.String(), api.ExitOK, `"node": "` + other.String() + `"`, []stmt.Key{other}},
		{"forget " + here.String(), api.ExitFailed, "is alive", nil},
		{"forget --force " + here.String()[40:], api.ExitOK, here.String(), []stmt.Key{here}},
		{"forget nonsense", api.ExitNotFound, `no node "nonsense"`, nil},
		{"forget", api.ExitUsage, "takes one NODE", nil},
	} {
		h.daemon.forgot = nil
		code, out, talk := h.form(append([]string{"node"}, strings.Fields(tt.args)...)...)
		if code != tt.exit || !strings.Contains(out+talk, tt.says) || !slices.Equal(h.daemon.forgot, tt.forgot) {
			t.Errorf("%s: exit %d, %q, %q, forgot %v", tt.args, code, out, talk, h.daemon.forgot)
		}
	}
}

// An owner confirms that it operates a node, and withdraws that permanently. An assignment goes
// through the node that has the root key. form warns if the node does not name the operator.
func TestNodeOperator(t *testing.T) {
	h := newHome(t)
	must(t, h.daemon.SetNode(context.Background(), crdt.Node{}))
	here, other, me := stmt.KeyOf(testKey(9)), stmt.KeyOf(testKey(7)), stmt.KeyOf(h.owner)
	listed := func() bool {
		return slices.Contains(h.daemon.View().Devices(me), crdt.Device{Key: here, Node: true})
	}
	for _, tt := range []struct {
		args   string
		exit   int
		says   string
		listed bool
	}{
		{here.String(), api.ExitOK, here.String() + ": operator " + me.String() + ", signed by the owner\n", true},
		{"--remove " + other.String(), api.ExitNotFound, "you have not confirmed that you operate", true},
		{here.String() + " " + other.String(), api.ExitOK, "operator " + other.String() + ", signed by the root", true},
		{here.String() + " none", api.ExitOK, "operator none, signed by the root", true},
		{here.String() + " olga", api.ExitUsage, "an owner's peer ID", true},
		{"--remove " + here.String() + " none", api.ExitUsage, "withdraws your own confirmation", true},
		{"nonsense", api.ExitNotFound, `no node "nonsense"`, true},
		{"--remove " + here.String(), api.ExitOK, "operator none, signed by the owner", false},
		{here.String(), api.ExitUsage, "was removed permanently", false},
	} {
		code, out, talk := h.form(append([]string{"node", "operator"}, strings.Fields(tt.args)...)...)
		if code != tt.exit || !strings.Contains(out+talk, tt.says) || listed() != tt.listed {
			t.Errorf("%s: exit %d, %q, %q, listed %v", tt.args, code, out, talk, listed())
		}
	}
	if want := [][2]stmt.Key{{here, other}, {here, {}}}; !slices.Equal(h.daemon.named, want) {
		t.Errorf("the node with the root key received the operator assignments %v", h.daemon.named)
	}
	if code, out, _ := h.form("key", "device", "ls", "--json"); code != api.ExitOK || out != "[]\n" {
		t.Errorf("key device ls should list no node as a device: exit %d, %s", code, out)
	}
}

// Without the root key, only the key that a node names as its operator can remove the node.
func TestNodeForgetByItsOperator(t *testing.T) {
	h := newHome(t)
	node := testKey(8)
	register := func(operators ...stmt.Key) {
		t.Helper()
		raw, err := stmt.SignOperators(node, testNet, operators)
		must(t, err)
		s := crdt.NewState(testNet, stmt.Key{}, crdt.NewModel())
		out, err := crdt.NewRegisters(node, testNet, uint64(len(operators))).Node(s, crdt.Node{Operators: raw})
		must(t, err)
		h.submit(out[0].Statement().Raw)
	}
	h.daemon.onForget = func(stmt.Key) error {
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key")
	}
	key, me := stmt.KeyOf(node), stmt.KeyOf(h.owner)
	forget := func(want int, says string) {
		t.Helper()
		if code, out, talk := h.form("node", "forget", "--force", key.String()); code != want || !strings.Contains(out+talk, says) {
			t.Errorf("exit %d, %q, %q", code, out, talk)
		}
	}
	register(stmt.KeyOf(testKey(7)))
	forget(api.ExitNotAllowed, "your key is not an operator")
	register(stmt.KeyOf(testKey(7)), me)
	if _, out, _ := h.form("node", "status", key.String()); !strings.Contains(out, me.String()) {
		t.Errorf("node status does not name the operator:\n%s", out)
	}
	var got []byte
	h.daemon.onSubmit = func(raws ...[]byte) ([]stmt.ID, error) {
		got = raws[0]
		return []stmt.ID{{}}, nil
	}
	forget(api.ExitOK, key.String())
	m, err := stmt.CheckMember(got, testNet, stmt.Key{})
	if err != nil || !m.ByOperator || m.Key != key || m.Role != stmt.RoleNode || m.Statement.Author != me {
		t.Errorf("submitted %+v, %v", m, err)
	}
}

// Nodes are shown and selected by name. Two nodes with the same name get the end of their IDs
// appended, and the bare name is refused with a list of both.
func TestNodesHaveNames(t *testing.T) {
	h := newHome(t)
	register := func(n byte, name string) stmt.Key {
		t.Helper()
		s := crdt.NewState(testNet, stmt.Key{}, crdt.NewModel())
		out, err := crdt.NewRegisters(testKey(n), testNet, 1).Node(s, crdt.Node{Name: name, Addrs: []string{"/ip4/192.0.2.1/tcp/1/p2p/" + stmt.KeyOf(testKey(n)).String()}})
		must(t, err)
		h.submit(out[0].Statement().Raw)
		return stmt.KeyOf(testKey(n))
	}
	web, db1, db2, bare := register(5, "web1"), register(6, "db"), register(7, "db"), register(8, "")
	code, out, talk := h.form("node", "ls")
	for _, want := range []string{"\nweb1 ", "\ndb" + db1.Short(), "\ndb" + db2.Short(), "\n" + bare.Short()} {
		if code != api.ExitOK || !strings.Contains(out, want) || strings.Contains(out, "192.0.2.1") {
			t.Errorf("exit %d, no %q in\n%s%s", code, want, out, talk)
		}
	}
	if _, out, _ = h.form("node", "ls", "--wide"); !strings.Contains(out, "/ip4/192.0.2.1/tcp/1") || !strings.Contains(out, web.String()) {
		t.Errorf("--wide has no address or peer ID:\n%s", out)
	}
	for word, want := range map[string]stmt.Key{"web1": web, "db" + db2.Short(): db2, db1.Short(): db1, bare.String()[44:]: bare} {
		if code, out, talk := h.form("node", "status", word); code != api.ExitOK || !strings.Contains(out, want.String()) {
			t.Errorf("%s: exit %d, %s%s", word, code, out, talk)
		}
	}
	code, _, talk = h.form("node", "status", "db")
	if code != api.ExitUsage || !strings.Contains(talk, db1.String()) || !strings.Contains(talk, db2.String()) || strings.Contains(talk, web.String()) {
		t.Errorf("an ambiguous name: exit %d, %s", code, talk)
	}
	if code, _, _ := h.form("node", "status", "web"); code != api.ExitNotFound {
		t.Errorf("node status with only part of a name: exit %d, want not found", code)
	}
}

// LABELS shows the operator's labels in readable form, and none of formd's internal ones.
func TestNodeLabels(t *testing.T) {
	for want, m := range map[string]map[string]string{
		"":                           {"formd.disks": "kept"},
		"accept=members disk=ssd":    {"formd.accept": "any", "disk": "ssd", "formd.volumes": "kept"},
		"accept=nobody":              {"formd.accept": "keys:"},
		"accept=owners 6b238a828862": {"formd.accept": "keys:6b238a828862"},
	} {
		if got := admin.NodeLabelsText(m); got != want {
			t.Errorf("%v: %q, want %q", m, got, want)
		}
	}
}

// After a machine was reinstalled, two nodes have its name. The error shows which is the old one.
func TestAmbiguousNodeShowsStates(t *testing.T) {
	old, fresh := stmt.KeyOf(testKey(1)), stmt.KeyOf(testKey(2))
	_, err := client.MatchNode([]api.Node{{Key: old, Name: "web1", Live: "dead"}, {Key: fresh, Name: "web1", Live: "alive"}}, "web1")
	if err == nil || !strings.Contains(err.Error(), old.String()+"  web1  dead") {
		t.Errorf("got %v", err)
	}
}

func TestNodeLsShowsAnOperatorsLimits(t *testing.T) {
	h := newHome(t)
	h.addNodeRecord(testKey(2), crdt.Node{Name: "free"})
	if all := h.wantOutput("node ls", "free"); strings.Contains(all, "LIMITS") {
		t.Errorf("no node has limits: %s", all)
	}
	terms := nodelabel.Terms{Reserve: crdt.Resources{Memory: 1 << 30}, PerOwner: stmt.Quota{Replicas: 2}}
	h.addNodeRecord(testKey(3), crdt.Node{Name: "rome", Labels: terms.Labels()})
	h.wantOutput("node ls", "LIMITS", "reserved: 1 GiB of memory; per owner: 2 replicas")
}
