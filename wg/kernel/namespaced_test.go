//go:build linux

package kernel

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/carrier"
	"github.com/formthefog/formation/wg/wgtest"
)

// netns is a network namespace that a test creates without external commands.
type netns struct{ fd int }

func newNetns(t *testing.T) netns {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("network namespaces need root")
	}
	var r netns
	err := inNewNamespace(func(int) (err error) {
		r.fd, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		return netlink.LinkSetUp(lo)
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(r.fd) })
	return r
}

// Do calls f on a thread in the namespace.
func (r netns) Do(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		err := unix.Setns(r.fd, unix.CLONE_NEWNET)
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

func (r netns) must(t *testing.T, f func() error) {
	t.Helper()
	if err := r.Do(f); err != nil {
		t.Fatal(err)
	}
}

// address gives an interface an address, and brings it up.
func address(name, addr string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	a, err := netlink.ParseAddr(addr)
	if err != nil {
		return err
	}
	a.Flags = unix.IFA_F_NODAD
	return errors.Join(netlink.AddrAdd(link, a), netlink.LinkSetUp(link))
}

// station is a node's device and carrier.
type station struct {
	netns
	t       *testing.T
	id      peer.ID
	key     wg.Key
	at      netip.AddrPort // on the wire
	inner   netip.Addr     // on the mesh
	other   *station
	carrier *carrier.Carrier
	dev     *NamespacedDevice
}

func (s *station) OpenStream(_ context.Context, host peer.ID) (io.ReadWriteCloser, error) {
	if host != s.other.id {
		return nil, fmt.Errorf("%s is nobody", host)
	}
	ours, theirs := net.Pipe()
	go s.other.carrier.Accept(s.id, theirs)
	return ours, nil
}

func newStation(t *testing.T, n byte) *station {
	t.Helper()
	s := &station{netns: newNetns(t), t: t, id: peer.ID(fmt.Sprint("node ", n)), key: key(t), inner: netip.AddrFrom16([16]byte{0: 0xfd, 15: n})}
	s.must(t, func() (err error) {
		s.dev, err = OpenNamespaced(Config{Name: "form0", Key: s.key, Port: 51820, Mark: string(s.id)})
		return err
	})
	return s
}

// begin creates the station's carrier.
func (s *station) begin(other *station) {
	s.other = other
	var socket *carrier.Socket
	s.must(s.t, func() (err error) { socket, err = carrier.Listen(0, netip.Addr{}); return err })
	s.at = netip.AddrPortFrom(s.at.Addr(), socket.Port())
	began := time.Now()
	c, err := carrier.New(carrier.Config{Self: s.id, Socket: socket, Streams: s, Addresses: func() []netip.AddrPort { return []netip.AddrPort{s.at} },
		Now: func() time.Duration { return time.Since(began) }})
	if err != nil {
		s.t.Fatal(err)
	}
	s.carrier = c
	c.SetHosts([]peer.ID{other.id})
	c.SetStations([32]byte{}, map[string]carrier.Station{"device": {Public: s.key.PublicKey(), Deliver: s.dev.Deliver}})
	s.t.Cleanup(func() {
		if err := socket.Close(); err != nil {
			s.t.Error(err)
		}
	})
}

// run runs the station until the test ends.
func (s *station) run() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- s.carrier.Run(ctx) }()
	go func() {
		done <- s.dev.Run(ctx, func(b []byte, to netip.AddrPort) { s.carrier.Send("device", b, to) })
	}()
	s.t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, <-done, s.dev.Close()); err != nil {
			s.t.Error(err)
		}
		if kind := linkOf(s.t, s.netns, "form0"); kind != "" {
			s.t.Errorf("the %s interface still exists after Close", kind)
		}
	})
}

// knows adds a peer.
func (s *station) knows(public wg.Key, at netip.AddrPort, inner ...netip.Addr) {
	s.t.Helper()
	c := wgtypes.PeerConfig{PublicKey: public, AllowedIPs: wgtest.Routes(inner...)}
	if at.IsValid() {
		c.Endpoint = net.UDPAddrFromAddrPort(at)
	}
	if err := s.dev.Configure([]wgtypes.PeerConfig{c}); err != nil {
		s.t.Fatal(err)
	}
}

// endpoint returns a peer's endpoint as the device reports it.
func (s *station) endpoint(public wg.Key) netip.AddrPort {
	s.t.Helper()
	peers, err := s.dev.Peers()
	if err != nil {
		s.t.Fatal(err)
	}
	for _, p := range peers {
		if p.Key == public {
			return p.Endpoint
		}
	}
	return netip.AddrPort{}
}

func (s *station) hasDirectPath() bool {
	for _, p := range s.carrier.Paths() {
		if p.Host == s.other.id {
			return p.Straight.IsValid()
		}
	}
	return false
}

// echoServer echoes the datagrams sent to an address.
type echoServer struct {
	*net.UDPConn
	heard chan string
}

func (r netns) listen(t *testing.T, at netip.Addr) *echoServer {
	t.Helper()
	l := &echoServer{heard: make(chan string, 1024)}
	r.must(t, func() (err error) {
		l.UDPConn, err = net.ListenUDP("udp6", net.UDPAddrFromAddrPort(netip.AddrPortFrom(at, 7)))
		return err
	})
	t.Cleanup(func() { l.Close() })
	go func() {
		for b := make([]byte, 100); ; {
			n, from, err := l.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			l.heard <- string(b[:n])
			_, _ = l.WriteToUDPAddrPort(b[:n], from) // the sender notices a failure
		}
	}()
	return l
}

// dial returns a socket in the namespace that sends to an address.
func (r netns) dial(t *testing.T, to netip.Addr) (c *net.UDPConn) {
	t.Helper()
	r.must(t, func() (err error) {
		c, err = net.DialUDP("udp6", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 7)))
		return err
	})
	t.Cleanup(func() { c.Close() })
	return c
}

// echo repeats text until it is echoed.
func (r netns) echo(t *testing.T, to netip.Addr, text string) {
	t.Helper()
	c := r.dial(t, to)
	testwait.Until(t, time.Minute, text, func() bool {
		_, _ = c.Write([]byte(text)) // a lost datagram is sent again
		if err := c.SetReadDeadline(time.Now().Add(500 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		b := make([]byte, 100)
		n, err := c.Read(b)
		return err == nil && string(b[:n]) == text
	})
}

// supported skips the test if the kernel does not support such a device.
func supported(t *testing.T) {
	t.Helper()
	r := newNetns(t)
	var d *NamespacedDevice
	err := r.Do(func() (err error) {
		d, err = OpenNamespaced(Config{Name: "form0", Key: key(t), Port: 51820})
		return err
	})
	if errors.Is(err, ErrUnsupported) || errors.Is(err, ErrNoFilter) {
		if kind := linkOf(t, r, "form0"); kind != "" {
			t.Errorf("OpenNamespaced failed with %v but left a %s interface behind", err, kind)
		}
		t.Skipf("make test runs this test in a VM: %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

// Two nodes' devices talk through their carriers: first by the stream, then directly, by the stream
// while the link is down, and directly again. They also talk with a device without a carrier. Both
// drop packets that are not for their own addresses.
func TestApart(t *testing.T) {
	supported(t)
	a, b := newStation(t, 1), newStation(t, 2)
	a.must(t, func() error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = "lan"
		return netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "lan", PeerNamespace: netlink.NsFd(b.fd)})
	})
	for i, s := range []*station{a, b} {
		s.at = netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 168, 7, byte(i + 1)}), 0)
		s.must(t, func() error {
			return errors.Join(address("lan", s.at.Addr().String()+"/24"), address("form0", s.inner.String()+"/64"))
		})
		if err := s.dev.Own([]netip.Addr{s.inner}); err != nil {
			t.Fatal(err)
		}
	}
	a.begin(b)
	b.begin(a)
	hidden := netip.MustParseAddr("fd00::99") // an address of the machine outside the mesh
	a.knows(b.key.PublicKey(), carrier.Address(b.id), b.inner)
	b.knows(a.key.PublicKey(), carrier.Address(a.id), a.inner, hidden)
	a.run()
	b.run()
	b.listen(t, b.inner)
	own := a.listen(t, a.inner)

	a.netns.echo(t, b.inner, "by whatever path")
	testwait.Until(t, time.Minute, "both nodes have a direct path", func() bool { return a.hasDirectPath() && b.hasDirectPath() })
	a.netns.echo(t, b.inner, "straight")
	if at := a.endpoint(b.key.PublicKey()); at != carrier.Address(b.id) {
		t.Errorf("the peer's endpoint is %s, want its carrier address", at)
	}
	cable := func(up bool) {
		a.must(t, func() error {
			link, err := netlink.LinkByName("lan")
			if err != nil {
				return err
			}
			if up {
				return netlink.LinkSetUp(link)
			}
			return netlink.LinkSetDown(link)
		})
	}
	cable(false)
	a.netns.echo(t, b.inner, "by the stream")
	if a.hasDirectPath() {
		t.Error("a direct path is reported while the link is down")
	}
	cable(true)
	testwait.Until(t, time.Minute, "straight again", func() bool { a.netns.echo(t, b.inner, "any"); return a.hasDirectPath() && b.hasDirectPath() })

	phone := newPhone(t, b.netns, a)
	a.knows(phone, netip.AddrPort{}, phoneInner)
	b.netns.echo(t, a.inner, "by the host")
	phoneRoute(t, b.netns, a.inner)
	b.netns.echo(t, a.inner, "by the phone")
	if at := a.endpoint(phone); at != netip.AddrPortFrom(b.at.Addr(), phonePort) {
		t.Errorf("the phone's endpoint is %s, want its real address", at)
	}
	phoneRoute(t, b.netns, netip.Addr{})

	a.must(t, func() error { return address("lo", hidden.String()+"/128") })
	inside := a.listen(t, hidden)
	a.netns.echo(t, hidden, "from inside")
	<-inside.heard
	c := b.dial(t, hidden)
	for range 20 {
		if _, err := c.Write([]byte("from outside")); err != nil {
			t.Fatal(err)
		}
	}
	for len(own.heard) > 0 {
		<-own.heard
	}
	b.netns.echo(t, a.inner, "after what must not come") // takes the same path
	select {
	case text := <-inside.heard:
		t.Errorf("received %q at an address outside the mesh", text)
	default:
	}
	if err := a.dev.Own([]netip.Addr{hidden}); err != nil {
		t.Fatal(err)
	}
	b.netns.echo(t, hidden, "to what is its own now")
}

// newPhone creates a standalone device with its own port.
const phonePort = 40000

var phoneInner = netip.MustParseAddr("fd00::77")

func newPhone(t *testing.T, r netns, node *station) wg.Key {
	t.Helper()
	private := key(t)
	var d *Device
	r.must(t, func() (err error) {
		if d, err = Open(Config{Name: "phone", Key: private, Port: phonePort}); err != nil {
			return err
		}
		return address("phone", phoneInner.String()+"/128")
	})
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	err := d.Configure([]wgtypes.PeerConfig{{PublicKey: node.key.PublicKey(), Endpoint: net.UDPAddrFromAddrPort(node.at), AllowedIPs: wgtest.Routes(node.inner)}})
	if err != nil {
		t.Fatal(err)
	}
	return private.PublicKey()
}

// phoneRoute routes an address through the phone only. The zero Addr removes the route.
func phoneRoute(t *testing.T, r netns, to netip.Addr) {
	t.Helper()
	r.must(t, func() error {
		link, err := netlink.LinkByName("phone")
		if err != nil {
			return err
		}
		if to.IsValid() {
			return netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: &wgtest.Routes(to)[0], Src: phoneInner.AsSlice(), Priority: 1})
		}
		return netlink.LinkSetDown(link)
	})
}

// If the environment variable victim is set, this program opens a device and waits to be killed.
const victim = "KERNEL_TEST_VICTIM"

func beVictim() {
	private, err := wgtypes.GeneratePrivateKey()
	if err == nil {
		_, err = OpenNamespaced(Config{Name: "form1", Key: private, Port: 51820, Mark: os.Getenv(victim)})
	}
	fmt.Println("open:", err)
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		fmt.Println(err)
	}
}

// Sweep removes a killed process's interface only for the same mark. Done reports an interface that
// another program removes.
func TestApartIsSwept(t *testing.T) {
	supported(t)
	r := newNetns(t)
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
	cmd.Env = append(os.Environ(), victim+"=me")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	r.must(t, cmd.Start)
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "open: <nil>\n" {
		t.Fatalf("%q, %v", line, err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // it was killed
	for mark, want := range map[string]string{"me and more": "", "": ""} {
		if got := swept(t, r, mark); got != want {
			t.Errorf("Sweep with the foreign mark %q removed %q", mark, got)
		}
	}
	if kind := linkOf(t, r, "form1"); kind != "wireguard" {
		t.Errorf("the killed process's interface is of type %q, want wireguard", kind)
	}
	if got := swept(t, r, "me"); got != "form1" {
		t.Errorf("swept %q", got)
	}
	if kind := linkOf(t, r, "form1"); kind != "" {
		t.Errorf("the %s interface still exists after Sweep", kind)
	}

	var d *NamespacedDevice
	r.must(t, func() (err error) {
		d, err = OpenNamespaced(Config{Name: "form1", Key: key(t), Port: 51820, Mark: "me"})
		return err
	})
	select {
	case <-d.Done():
		t.Error("Done fired although the interface exists")
	default:
	}
	if got := swept(t, r, "me"); got != "form1" {
		t.Errorf("removed %q", got)
	}
	<-d.Done()
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}

func swept(t *testing.T, r netns, mark string) string {
	t.Helper()
	var names []string
	r.must(t, func() (err error) { names, err = Sweep(mark); return err })
	return strings.Join(names, " ")
}
