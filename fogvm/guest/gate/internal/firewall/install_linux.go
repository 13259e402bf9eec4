package firewall

import (
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Modules are the kernel modules that Install needs.
var Modules = []string{"nft_ct", "nft_chain_nat", "nft_nat"}

const (
	// forwarderPort is on loopback. The rules send every query for the host's name server there.
	forwarderPort = 65020
	// forwarderMark is on the packets of the forwarder, which alone reach that server.
	forwarderMark = 0x666f726d
)

// Install sets up the filter and the forwarder for the life of the process. The card must still be down.
func Install(r Rules, private Names, log *slog.Logger) error {
	if err := r.install(); err != nil {
		return err
	}
	for _, s := range [][2]string{
		{"ipv4/conf/all/accept_redirects", "0"}, {"ipv4/conf/eth0/accept_redirects", "0"}, {"ipv6/conf/eth0/accept_ra", "0"},
		{"netfilter/nf_conntrack_max", "65536"}, // the default for a small VM would limit a busy server
	} {
		if err := os.WriteFile("/proc/sys/net/"+s[0], []byte(s[1]), 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return err
	}
	address := "127.0.0.1:" + strconv.Itoa(forwarderPort)
	udp, err1 := net.ListenPacket("udp", address)
	tcp, err2 := net.Listen("tcp", address)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	f := forwarder{private, askHost, make(chan struct{}, 256)}
	for _, server := range []*dns.Server{{PacketConn: udp, Handler: f}, {Listener: tcp, Handler: f}} {
		go func() { log.Error("names outside the mesh no longer resolve", "err", server.ActivateAndServe()) }()
	}
	return nil
}

func askHost(q *dns.Msg, network string) (*dns.Msg, error) {
	const timeout = 10 * time.Second
	client := dns.Client{Net: network, Timeout: timeout, Dialer: &net.Dialer{Timeout: timeout, Control: markSocket}}
	r, _, err := client.Exchange(q, guestwire.Gateway+":53")
	return r, err
}

func markSocket(_, _ string, c syscall.RawConn) error {
	var marked error
	err := c.Control(func(fd uintptr) { marked = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, forwarderMark) })
	return errors.Join(err, marked)
}
