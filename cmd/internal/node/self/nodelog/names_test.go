package nodelog

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A line about a node includes its name once the state knows the name.
func TestLogNamesNodes(t *testing.T) {
	web, other := stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t))
	var out bytes.Buffer
	show := new(Names).ShowNode
	log := slog.New(namer{Handler: slog.NewTextHandler(&out, nil), show: func(k stmt.Key) string { return show(k) }}).With("part", "p2p")
	log.Info("early", "peer", web)
	show = func(k stmt.Key) string {
		if k == web {
			return "web1"
		}
		return k.Short()
	}
	log.Info("known", "peer", peer.ID(web.PeerID()), "n", 1)
	log.Info("unknown", "peer", other)
	for _, want := range []string{
		"msg=early part=p2p peer=" + web.String() + "\n",
		"msg=known part=p2p peer=" + web.String() + " peer_name=web1 n=1\n",
		"msg=unknown part=p2p peer=" + other.String() + "\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no line %q in\n%s", want, out.String())
		}
	}
}

// A line about an instance or one of its VMs has the instance's name once.
func TestLogNamesInstances(t *testing.T) {
	var out bytes.Buffer
	lookup := func(id string) (appspec.Spec, bool) {
		return appspec.Spec{Name: "web"}, id == "abc"
	}
	log := slog.New(namer{Handler: slog.NewTextHandler(&out, nil), lookup: lookup})
	log.Info("lease", "instance", "abc")
	log.With("instance", "abc-1").Info("machine")
	log.Info("named", "instance", "abc", "instance_name", "web", "slot", 1)
	log.Info("unknown", "instance", "xyz")
	for _, want := range []string{
		"msg=lease instance=abc instance_name=web\n",
		"msg=machine instance=abc-1 instance_name=web\n",
		"msg=named instance=abc instance_name=web slot=1\n",
		"msg=unknown instance=xyz\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no line %q in\n%s", want, out.String())
		}
	}
}
