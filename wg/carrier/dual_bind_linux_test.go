package carrier

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/wg/wgtest"
)

func TestDatagramsReachTheirHostsWhenTheFamiliesAlternate(t *testing.T) {
	ns := wgtest.NewNamespace(t, "host")
	ns.Run("sh", "-ec", "for n in 1 2; do ip address add 2001:db8::$n dev lo nodad; done")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var socket *Socket
	must(ns.Do(func() (err error) { socket, err = Listen(0, netip.Addr{}); return err }))
	defer socket.Close()
	for _, address := range []string{"127.0.0.1:7", "[2001:db8::1]:7", "127.0.0.1:8", "[2001:db8::2]:8"} {
		var peer net.PacketConn
		must(ns.Do(func() (err error) { peer, err = net.ListenPacket("udp", address); return err }))
		defer peer.Close()
		must(socket.sendDirect([][]byte{{1}}, &conn.StdNetEndpoint{AddrPort: netip.MustParseAddrPort(address)}))
		must(peer.SetDeadline(time.Now().Add(time.Minute)))
		_, _, err := peer.ReadFrom(make([]byte, 1))
		must(err)
	}
}
