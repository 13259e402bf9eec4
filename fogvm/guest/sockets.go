package guest

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// listener is a TCP socket that waits for connections.
type listener struct {
	at    netip.AddrPort
	inode uint64
}

// readListeners reads the kernel's table of TCP sockets, /proc/net/tcp or tcp6.
func readListeners(table io.Reader) ([]listener, error) {
	var out []listener
	lines := bufio.NewScanner(table)
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		const listening = "0A"
		if len(f) < 10 || f[3] != listening {
			continue
		}
		at, err := socketAddress(f[1])
		if err != nil {
			return nil, fmt.Errorf("table of sockets: %w", err)
		}
		inode, err := strconv.ParseUint(f[9], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("table of sockets: %w", err)
		}
		out = append(out, listener{at, inode})
	}
	return out, lines.Err()
}

// socketAddress parses "0100007F:1F90": words in the machine's byte order, and the
// port. An IPv4 address in an IPv6 one is the IPv4 address.
func socketAddress(text string) (netip.AddrPort, error) {
	host, port, _ := strings.Cut(text, ":")
	b, err := hex.DecodeString(host)
	number, perr := strconv.ParseUint(port, 16, 16)
	if err != nil || perr != nil || len(b)%4 != 0 {
		return netip.AddrPort{}, fmt.Errorf("%q is no address", text)
	}
	for i := 0; i < len(b); i += 4 {
		binary.BigEndian.PutUint32(b[i:], binary.NativeEndian.Uint32(b[i:]))
	}
	ip, ok := netip.AddrFromSlice(b)
	if !ok {
		return netip.AddrPort{}, fmt.Errorf("%q is no address", text)
	}
	return netip.AddrPortFrom(ip.Unmap(), uint16(number)), nil
}

// portsOf are the ports of listeners, each once, ascending.
func portsOf(all []listener) []int {
	var out []int
	for _, l := range all {
		if p := int(l.at.Port()); !slices.Contains(out, p) {
			out = append(out, p)
		}
	}
	slices.Sort(out)
	return out
}

// fault is an answer of a check that waiting does not better.
type fault struct{ text string }

func (f fault) Error() string { return f.text }

// foreign is an answer of a check: the port accepts, but by another program than
// the application. Either the application ends for want of it, or its owner means
// the other program.
type foreign struct{ text string }

func (f foreign) Error() string { return f.text }

// unopened is an answer of a check: an image has opened none of its exposed ports so far. It
// may never do so, as a worker that shares the image of a web server.
type unopened struct {
	text      string
	otherPort bool // it listens on a port that is not exposed
}

func (u unopened) Error() string { return u.text }

// reachable says whether others reach a port, by the sockets that listen: nil, or
// what is wrong. mine says whether a socket is the application's own.
func reachable(port int, all []listener, mine func(inode uint64) bool) error {
	var here []listener
	for _, l := range all {
		if int(l.at.Port()) == port {
			here = append(here, l)
		}
	}
	if len(here) == 0 {
		others := slices.DeleteFunc(slices.Clone(all), func(l listener) bool { return l.at.Addr().IsLoopback() || !mine(l.inode) })
		if ports := portsOf(others); len(ports) > 0 {
			return fmt.Errorf("nothing listens on port %d, but the app does on %s; EXPOSE that, or have it listen on %d", port, joinPorts(ports), port)
		}
		return fmt.Errorf("tcp port %d does not accept connections", port)
	}
	for _, l := range here {
		if !l.at.Addr().IsLoopback() {
			return nil
		}
	}
	return fault{fmt.Sprintf("port %d is open on %s only, where nobody else reaches it; have the app listen on 0.0.0.0", port, here[0].at.Addr())}
}

func joinPorts(ports []int) string {
	const most = 3
	var out []string
	for _, p := range ports[:min(most, len(ports))] {
		out = append(out, strconv.Itoa(p))
	}
	return strings.Join(out, ", ")
}
