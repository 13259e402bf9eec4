package vmhost

import (
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// generous limits put a test's disks behind the throttle without slowing the test down.
var generous = Limits{SendSpeed: 50 << 20, DiskSpeed: 200 << 20, DiskOperations: 10_000}

// limited treats every owner as a stranger.
func (r rig) limited(t testing.TB, l Limits) rig {
	flows, err := flowlog.Open(t.TempDir(), testLogger(t))
	must(t, err)
	r.cfg.Strangers = &StrangerRules{Limits: l, IsStranger: func(string) bool { return true }, Flows: flows}
	return r
}

// strangerScript prints the seconds of a transfer and of a write, and then what became of a large datagram
// and of a connection to port 25.
const strangerScript = `python3 -c '
import mmap, os, socket, time
def timed(work):
    start = time.monotonic()
    work()
    print(time.monotonic() - start)
def transfer():
    s = socket.create_connection(("192.0.2.7", 7))
    s.sendall(bytes(1 << 20))
    s.shutdown(socket.SHUT_WR)
    assert s.makefile().read() == str(1 << 20)
def write():
    f, block = os.open("/run/formation/disk/load", os.O_CREAT | os.O_WRONLY | os.O_DIRECT), mmap.mmap(-1, 256 << 10)
    for _ in range(32):
        os.write(f, block)
timed(transfer)
timed(write)
u = socket.socket(type=socket.SOCK_DGRAM)
u.settimeout(30)
u.sendto(bytes(60000), ("192.0.2.7", 7))
print(len(u.recv(65535)), socket.socket().connect_ex(("192.0.2.7", 25)))'`

// The limits reach a guest that runs already, and its flows reach the log.
func TestStrangersGuestIsLimitedAndLogged(t *testing.T) {
	t.Parallel()
	r := quickRig(t).limited(t, generous)
	host := wgtest.NewNamespace(t, "host")
	host.Run("ip", "address", "add", "192.0.2.7/32", "dev", "lo")
	sources := serveCountAndEcho(t, host)
	r.cfg.ShimCommand, r.cfg.Egress = host.Command(t.Context(), r.cfg.ShimCommand...).Args, []netip.Prefix{netip.MustParsePrefix("192.0.2.7/32")}
	r.vm.Guest.Entrypoint, r.vm.Guest.Expose, r.vm.Guest.Health = nil, nil, readyAtOnce
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, r.vm.ID, "ready", ready)
	m.end(t)

	blocked := make(chan Event, 1)
	r = r.limited(t, Limits{SendSpeed: 1 << 20, DiskSpeed: 8 << 20, ClosedPorts: []uint16{25}})
	r.cfg.OnEvent = func(e Event) {
		if e.Kind == PortBlocked {
			blocked <- e
		}
	}
	m = r.manage(t)
	m.sync(t, r.vm)
	testwait.Until(t, time.Minute, "port 25 is closed", func() bool {
		return m.shell(t, "bash -c ': </dev/tcp/192.0.2.7/25' 2>/dev/null || echo refused") == "refused"
	})
	got := strings.Fields(m.shell(t, strangerScript))
	for i, what := range []string{"the transfer", "the write"} {
		if seconds, err := strconv.ParseFloat(got[i], 64); err != nil || seconds < 0.8 {
			t.Errorf("%s of a second's worth took %s s", what, got[i])
		}
	}
	if got[2] != "60000" || got[3] != "111" { // ECONNREFUSED
		t.Errorf("the echo has %s bytes, and the connection to port 25 ended with %s", got[2], got[3])
	}
	if start := time.Now(); len(m.shell(t, "seq 200000")) < 1<<20 || time.Since(start) < 800*time.Millisecond {
		t.Errorf("more than a second's worth of a command's output took %v", time.Since(start))
	}
	m.sync(t)
	testwait.Until(t, r.patience, "the VM is deleted", func() bool { return len(m.List()) == 0 })
	source := <-sources
	found, err := r.cfg.Strangers.Flows.Find(t.Context(), flowlog.Query{Address: source.Addr(), Port: source.Port(), At: time.Now(), Within: time.Hour})
	if err != nil || len(found.Matches) != 1 || found.Matches[0].Guest.VM != r.vm.ID || found.Matches[0].Flows[0].To.String() != "192.0.2.7:7" || len(found.Gaps) != 1 {
		t.Errorf("the log has for %v, besides the time before it began: %+v, %v", source, found, err)
	}
	if e := <-blocked; e.ID != r.vm.ID || e.Reason != "192.0.2.7:25" {
		t.Errorf("the event is %+v", e)
	}
}

// serveCountAndEcho listens on port 25, and answers on port 7: one stream with its size, and one datagram
// with itself. It delivers the source of the stream.
func serveCountAndEcho(t *testing.T, ns *wgtest.Namespace) <-chan netip.AddrPort {
	var streams, mail net.Listener
	var datagrams net.PacketConn
	must(t, ns.Do(func() (err error) {
		if streams, err = net.Listen("tcp4", ":7"); err == nil {
			mail, err = net.Listen("tcp4", ":25")
		}
		if err == nil {
			datagrams, err = net.ListenPacket("udp4", ":7")
		}
		return err
	}))
	t.Cleanup(func() { streams.Close(); mail.Close(); datagrams.Close() })
	sources := make(chan netip.AddrPort, 1)
	go func() { // the guest notices any error
		if c, err := streams.Accept(); err == nil {
			sources <- netip.MustParseAddrPort(c.RemoteAddr().String())
			n, _ := io.Copy(io.Discard, c)
			_, _ = io.WriteString(c, strconv.FormatInt(n, 10))
			c.Close()
		}
		buf := make([]byte, 1<<16)
		if n, from, err := datagrams.ReadFrom(buf); err == nil {
			_, _ = datagrams.WriteTo(buf[:n], from)
		}
	}()
	return sources
}
