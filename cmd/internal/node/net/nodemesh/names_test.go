package nodemesh

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/meshpeers"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/splitdns"
)

func TestHostResolverIsSetOnlyWhileFormdRuns(t *testing.T) {
	dir := t.TempDir()
	calls := filepath.Join(dir, "calls")
	script := fmt.Sprintf("#!/bin/sh\nwhile read -r l; do in=\"$in <$l>\"; done\necho \"$*$in\" >>%s\necho 'nameserver 10.128.0.53' >%s/resolv.conf\n", calls, dir)
	nodetest.WriteFile(t, filepath.Join(dir, "resolvconf"), []byte(script), 0o755)
	t.Setenv("PATH", dir)
	resolver, err := splitdns.New(splitdns.Config{State: filepath.Join(dir, "set"), Etc: dir})
	if err != nil {
		t.Fatal(err)
	}
	space := newTestSpace(t)
	n, err := newMeshNames(names.Zone, space, "form0", space.Address6(nil), resolver, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	n.chooseLocalAddress(nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { n.configureResolver(ctx); close(done) }()
	testwait.UntilNil(t, 10*time.Second, "resolvconf is called", func() error {
		c := n.doctorCheck()
		if strings.Contains(c.Detail, "another network namespace") {
			t.Skip(c.Detail)
		}
		if c.State != "ok" || !strings.Contains(c.Detail, "resolvconf queries 10.128.0.53 for dev.formation.cloud") {
			return fmt.Errorf("%+v", c)
		}
		return nil
	})
	cancel()
	<-done
	if got, err := os.ReadFile(calls); err != nil || string(got) != "-a tun0.form0 <nameserver 10.128.0.53>\n-d tun0.form0\n" {
		t.Errorf("%v: %s", err, got)
	}
}

func TestChoiceOfTheLocalDNSAddress(t *testing.T) {
	space := newTestSpace(t)
	own := space.Address6([]byte("n"))
	for _, tt := range []struct {
		inTheWay string
		local    netip.Addr
		more     int
	}{{"192.0.2.0/24", space.DNS4(), 1}, {"10.128.0.0/20", own, 0}} {
		n, err := newMeshNames(names.Zone, space, "form0", own, nil, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		first, again := n.chooseLocalAddress([]netip.Prefix{netip.MustParsePrefix(tt.inTheWay)}), n.chooseLocalAddress(nil)
		if !first || again || n.local != tt.local || len(n.extraAddresses()) != tt.more {
			t.Errorf("with a conflicting route to %s: local DNS address %s, extra addresses %v", tt.inTheWay, n.local, n.extraAddresses())
		}
	}
	if got := strings.Join(reverseDomains(space), " "); !strings.HasSuffix(got, ".d.f.ip6.arpa") || len(strings.Split(got, ".")) != 14 {
		t.Errorf("reverse domains %s", got)
	}
}

func TestScopes(t *testing.T) {
	space := newTestSpace(t)
	n, err := newMeshNames(names.Zone, space, "form0", space.Address6(nil), nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	me, other := nodetest.NewKey(t), nodetest.NewKey(t)
	laptop := netip.MustParseAddr("fd00::1")
	n.setBook(nil, stmt.KeyOf(me), []meshpeers.Peer{{Owner: stmt.KeyOf(other), Address6: laptop}})
	for at, want := range map[netip.Addr]stmt.Key{laptop: stmt.KeyOf(other), netip.MustParseAddr("10.128.0.53"): stmt.KeyOf(me)} {
		if got := n.scopeOfClient(at); got != names.Label(want) {
			t.Errorf("client %s got the wrong scope %s", at, got)
		}
	}
	for _, c := range []struct {
		node crdt.Node
		want byte
	}{{crdt.Node{}, 0}, {crdt.Node{Operator: stmt.Key{1}, Named: []stmt.Key{{2}}}, 1}, {crdt.Node{Named: []stmt.Key{{2}, {3}}}, 2}} {
		if got := scopeOwner(c.node); got != (stmt.Key{c.want}) {
			t.Errorf("scopeOwner(%+v) = %v", c.node, got)
		}
	}
}

func newTestSpace(t *testing.T) wg.Space {
	t.Helper()
	space, err := wg.NewSpace([32]byte{1}, netip.Prefix{})
	if err != nil {
		t.Fatal(err)
	}
	return space
}
