package tasks

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestOnlyNodesThatTheOwnerTrustsBuild(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.Join("home", clienttest.NodeKey)
	paris := n.Join("paris", clienttest.Key(10))
	n.Join("rome", clienttest.Key(11))
	c := n.Dial()
	expect := func(site packer.Site, instance appspec.Spec, want string) {
		t.Helper()
		nodes, err := listBuildHosts(t.Context(), c, site, instance)
		must(t, err)
		var names []string
		for _, node := range nodes {
			names = append(names, node.Name)
		}
		slices.Sort(names)
		if strings.Join(names, " ") != want {
			t.Errorf("%+v may build on %q, want %q", site, names, want)
		}
	}
	onParis := appspec.Spec{Operators: []stmt.Key{paris.Key}}
	expect(packer.Site{}, appspec.Spec{}, "home") // on this machine
	expect(packer.Site{Hosts: []string{client.AnyHost}}, appspec.Spec{}, "home")
	expect(packer.Site{}, onParis, "paris")
	expect(packer.Site{Hosts: []string{"rome"}}, onParis, "rome")
	_, err := admin.Vouch(t.Context(), c, admin.VouchRequest{Node: "rome"})
	must(t, err)
	expect(packer.Site{}, appspec.Spec{}, "home rome")
	_, err = admin.Vouch(t.Context(), c, admin.VouchRequest{Node: "rome", Undo: true})
	must(t, err)
	expect(packer.Site{}, appspec.Spec{}, "home")
	c = n.Dial(func(cfg *client.Config) { cfg.Hosts = client.Hosts{"paris"} })
	expect(packer.Site{}, appspec.Spec{}, "paris")
	if _, err := listBuildHosts(t.Context(), c, packer.Site{Hosts: []string{client.AnyHost}, OnNode: true}, appspec.Spec{}); client.ExitCode(err) != api.ExitUsage {
		t.Errorf("a build on any node: %v", err)
	}
}

func TestABuilderNeedsANodeThatCanRunIt(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	au, err := c.LoadAuthorFor(t.Context())
	must(t, err)
	good := api.Node{Key: stmt.KeyOf(clienttest.Key(10)), CPUs: 16, Memory: 64 << 30, Disk: 1 << 40}
	for want, change := range map[string]func(*api.Node){
		"of memory free": func(n *api.Node) { n.FreeMemory = new(uint64(256 << 20)) },
		"of disk free":   func(n *api.Node) { n.FreeDisk = new(uint64(3 << 30)) },
		"arm64":          func(n *api.Node) { n.Labels = map[string]string{place.ArchLabel: "arm64"} },
	} {
		bad := good
		change(&bad)
		if _, err := placeBuilder(t.Context(), c, au, []api.Node{bad}, ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	small := good
	small.Key, small.Accel, small.Memory, small.Disk = stmt.KeyOf(clienttest.Key(11)), "kvm", 2<<30, 40<<30
	for want, nodes := range map[crdt.Resources][]api.Node{
		{CPUs: 4, Memory: 4 << 30, Disk: 30 << 30}:    {good},
		{CPUs: 4, Memory: 1536 << 20, Disk: 10 << 30}: {good, small}, // KVM counts for more than size
	} {
		if got, err := placeBuilder(t.Context(), c, au, nodes, ""); err != nil || got.size != want {
			t.Errorf("got %+v and %v, want %+v", got.size, err, want)
		}
	}
}

// A node that has founded its network accepts only its operators, and has none until an owner signs at its socket.
func TestTheLocalNodeBuildsForItsFirstUser(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	au, err := c.LoadAuthorFor(t.Context())
	must(t, err)
	n := api.Node{
		Key: stmt.KeyOf(clienttest.Key(10)), CPUs: 4, Memory: 8 << 30, Disk: 1 << 40,
		Labels: map[string]string{nodelabel.Accept: nodelabel.AcceptOf(false, nil)},
	}
	for _, n.Self = range []bool{true, false} {
		if _, err := placeBuilder(t.Context(), c, au, []api.Node{n}, ""); (err == nil) != n.Self {
			t.Errorf("on the local node: %v; got %v", n.Self, err)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
