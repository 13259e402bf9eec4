package reach

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/domain"
)

func TestInstancesArePeersIfTheyShareANetwork(t *testing.T) {
	for _, c := range []struct {
		app, db string
		meet    bool
	}{
		{"", "", true},
		{"project:shop", "project:shop", true},
		{"project:shop", "project:blog", false},
		{"", "project:shop", false},
		{"", "older:default project:shop", true},
		{"project:blog file:shared", "project:shop file:shared", true},
		{"shared", "project:shop file:shared", true},
		{"default project:shop", "project:shop", true},
		{"none", "none", false},
	} {
		w, owner := two(), id('o', 1)
		w.specs[0].Networks, w.specs[1].Networks = strings.Fields(c.app), strings.Fields(c.db)
		ofApp, ofDB := "laptop1 app/1@2", "laptop1"
		if c.meet {
			ofApp, ofDB = ofApp+" db/0@1", ofDB+" app/0@1 app/1@2"
		}
		if app, db := names(OfReplica(w, owner, "app", 0, id('n', 1))), names(OfReplica(w, owner, "db", 0, id('n', 1))); app != ofApp || db != ofDB {
			t.Errorf("%q and %q: the peers are %q and %q", c.app, c.db, app, db)
		}
	}
}

func TestAPrivateInstanceOpensNothing(t *testing.T) {
	spec := &appspec.Spec{
		Expose:  []string{"80/tcp public", "80/tcp sticky", "53/udp public"},
		Domains: []string{"a.test", "b.test port=9000"},
		Private: true,
	}
	if ports := IngressPorts(spec); len(ports) > 0 || DomainPort(spec, domain.Rule{Port: 9000}) != 0 || strings.Join(ShownPorts(spec), " ") != "80/tcp 53/udp" {
		t.Errorf("an ingress reaches %v; shown: %v", ports, ShownPorts(spec))
	}
}
