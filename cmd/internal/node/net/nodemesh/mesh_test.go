package nodemesh

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/p2p/fair"
)

func TestMeshKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mesh.key")
	if _, err := loadMeshKey(path); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, 0o640); err != nil {
		t.Fatal(err)
	}
	if _, err := loadMeshKey(path); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("loading a group-readable key: %v, want not allowed", err)
	}
	path = filepath.Join(t.TempDir(), "mesh.key")
	nodetest.WriteFile(t, path, []byte("AAAA"), 0o600)
	if _, err := loadMeshKey(path); api.ExitCode(err) != api.ExitFailed {
		t.Errorf("loading a malformed key: %v, want a failure", err)
	}
}

func TestSharedPort(t *testing.T) {
	const tcp, quic, other = "/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/udp/0/quic-v1", "/ip6/::1/udp/7/quic-v1"
	for _, c := range []struct {
		listen []string
		port   int
		at     string
		want   uint16
		quics  int
		after  string // with 9 for a free port
	}{
		{[]string{tcp, quic}, 0, "127.0.0.1", 0, 1, "/ip4/127.0.0.1/tcp/9 /ip4/127.0.0.1/udp/9/quic-v1"},
		{[]string{tcp, quic}, 9, "127.0.0.1", 9, 1, "/ip4/127.0.0.1/tcp/9 /ip4/127.0.0.1/udp/9/quic-v1"},
		{[]string{tcp, other}, 0, "::1", 7, 1, tcp + " " + other},
		{[]string{other, quic}, 0, "::1", 7, 2, other + " " + quic},
		{[]string{tcp}, 0, "127.0.0.1", 0, 0, tcp},
		{[]string{tcp}, 5, "127.0.0.1", 5, 0, tcp},
	} {
		s, quics := findSharedPort(c.listen, c.port)
		if s.at != netip.MustParseAddr(c.at) || s.port != c.want || quics != c.quics {
			t.Errorf("%v: %+v, %d QUIC addresses", c.listen, s, quics)
		}
		if got := strings.Join(s.fillInPort(c.listen, 9), " "); got != c.after {
			t.Errorf("%v becomes %s, want %s", c.listen, got, c.after)
		}
	}
}

func TestUDPAddresses(t *testing.T) {
	got := udpAddrs([]string{
		"/ip4/192.0.2.1/tcp/5", "/ip4/192.0.2.1/udp/5/quic-v1/p2p/x", "/ip6/2001:db8::1/udp/6/quic-v1",
		"/ip4/192.0.2.2/udp/5/quic-v1/p2p/x/p2p-circuit/p2p/y", "/dns4/example.org/udp/5/quic-v1", "/ip6zone/eth0/ip6/fe80::1/udp/5/quic-v1", "",
	})
	want := []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:5"), netip.MustParseAddrPort("[2001:db8::1]:6")}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Only admitted peers get mesh streams, and only a limited number.
func TestMeshStreamsAreBounded(t *testing.T) {
	m := &Mesh{streamSlots: fair.New(1, 1)}
	if m.streamSlots.Acquire("a", func() {}) == nil {
		t.Fatal("the first stream slot was refused")
	}
	for _, stays := range []bool{true, false} {
		var refused []error
		h := m.StreamHandler(func(peer.ID) bool { return stays }, func(_ peer.ID, _ string, err error) { refused = append(refused, err) })
		ours, theirs := net.Pipe()
		h(t.Context(), "a", theirs)
		if _, err := ours.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("peer admitted = %v: the stream was not closed: %v", stays, err)
		}
		if (len(refused) == 1) != stays {
			t.Errorf("stays %v: refused: %v", stays, refused)
		}
	}
}
