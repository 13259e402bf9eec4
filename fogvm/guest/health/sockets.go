package health

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/internal/lists"
)

// Listener is a listening TCP socket.
type Listener struct {
	At    netip.AddrPort
	Inode uint64
}

// ReadListeners reads the kernel's table of TCP sockets, /proc/net/tcp or tcp6.
//
// procfs's NetTCP is deprecated, and keeps every connection in memory. A busy guest has tens of thousands, and each
// health check reads the table.
func ReadListeners(table io.Reader) ([]Listener, error) {
	var out []Listener
	lines := bufio.NewScanner(table)
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		const listening = "0A"
		if len(f) < 10 || f[3] != listening {
			continue
		}
		at, err := parseSocketAddress(f[1])
		if err != nil {
			return nil, fmt.Errorf("table of sockets: %w", err)
		}
		inode, err := strconv.ParseUint(f[9], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("table of sockets: %w", err)
		}
		out = append(out, Listener{at, inode})
	}
	return out, lines.Err()
}

// parseSocketAddress parses "0100007F:1F90": 32-bit words in native byte order, then the port. It
// unmaps an IPv4-mapped IPv6 address.
func parseSocketAddress(text string) (netip.AddrPort, error) {
	host, port, _ := strings.Cut(text, ":")
	b, err := hex.DecodeString(host)
	number, perr := strconv.ParseUint(port, 16, 16)
	if err != nil || perr != nil || len(b)%4 != 0 {
		return netip.AddrPort{}, fmt.Errorf("%q is not an address", text)
	}
	for i := 0; i < len(b); i += 4 {
		binary.BigEndian.PutUint32(b[i:], binary.NativeEndian.Uint32(b[i:]))
	}
	ip, ok := netip.AddrFromSlice(b)
	if !ok {
		return netip.AddrPort{}, fmt.Errorf("%q is not an address", text)
	}
	return netip.AddrPortFrom(ip.Unmap(), uint16(number)), nil
}

// PortsOf returns the distinct ports of the listeners in ascending order.
func PortsOf(all []Listener) []int {
	out := lists.Map(all, func(l Listener) int { return int(l.At.Port()) })
	slices.Sort(out)
	return slices.Compact(out)
}

// LoopbackError is a failed check that waiting does not fix: the port is open on loopback only.
type LoopbackError struct{ Text string }

func (f LoopbackError) Error() string { return f.Text }

// ForeignPortError means that a program other than the application listens on the port. Either the
// application will exit because it needs the port, or the owner meant that other program.
type ForeignPortError struct{ Text string }

func (f ForeignPortError) Error() string { return f.Text }

// NoOpenPortError means that an image has opened none of its exposed ports yet. It may never open
// one: a worker often shares the image of a web server.
type NoOpenPortError struct {
	Text      string
	OtherPort bool // it listens on a port that is not exposed
}

func (u NoOpenPortError) Error() string { return u.Text }

// CheckReachable returns an error unless a listener on port is reachable from outside the VM.
// belongsToApp identifies the application's sockets.
func CheckReachable(port int, all []Listener, belongsToApp func(inode uint64) bool) error {
	here := slices.DeleteFunc(slices.Clone(all), func(l Listener) bool { return int(l.At.Port()) != port })
	if len(here) == 0 {
		others := slices.DeleteFunc(slices.Clone(all), func(l Listener) bool { return l.At.Addr().IsLoopback() || !belongsToApp(l.Inode) })
		if ports := PortsOf(others); len(ports) > 0 {
			return fmt.Errorf("nothing listens on port %d, but the app listens on %s; EXPOSE that port, or make the app listen on %d", port, JoinPorts(ports), port)
		}
		return fmt.Errorf("tcp port %d does not accept connections", port)
	}
	if slices.ContainsFunc(here, func(l Listener) bool { return !l.At.Addr().IsLoopback() }) {
		return nil
	}
	return LoopbackError{fmt.Sprintf("port %d is open on %s only, so it is unreachable from outside the VM; make the app listen on 0.0.0.0",
		port, here[0].At.Addr())}
}

// JoinPorts lists the first three ports, for a message.
func JoinPorts(ports []int) string {
	const most = 3
	return lists.Join(ports[:min(most, len(ports))], ", ", strconv.Itoa)
}

// FindTCPListeners returns the listeners in this process's network namespace.
func FindTCPListeners() ([]Listener, error) { return FindTCPListenersIn("/proc/net") }

// FindTCPListenersIn returns the listeners in the network namespace of a folder /proc/PID/net.
func FindTCPListenersIn(dir string) ([]Listener, error) {
	var out []Listener
	for _, table := range []string{dir + "/tcp", dir + "/tcp6"} {
		f, err := os.Open(table)
		if errors.Is(err, os.ErrNotExist) {
			continue // a kernel without IPv6
		}
		if err != nil {
			return nil, err
		}
		part, err := ReadListeners(f)
		if err := errors.Join(err, f.Close()); err != nil {
			return nil, err
		}
		out = append(out, part...)
	}
	return out, nil
}
