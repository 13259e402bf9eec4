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
		at, err := parseSocketAddress(f[1])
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

// portsOf returns the distinct ports of the listeners in ascending order.
func portsOf(all []listener) []int {
	var out []int
	for _, l := range all {
		out = append(out, int(l.at.Port()))
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// loopbackError is a failed check that waiting does not fix: the port is open on loopback only.
type loopbackError struct{ text string }

func (f loopbackError) Error() string { return f.text }

// foreignPortError means that a program other than the application listens on the port. Either the
// application will exit because it needs the port, or the owner meant that other program.
type foreignPortError struct{ text string }

func (f foreignPortError) Error() string { return f.text }

// noOpenPortError means that an image has opened none of its exposed ports yet. It may never open
// one: a worker often shares the image of a web server.
type noOpenPortError struct {
	text      string
	otherPort bool // it listens on a port that is not exposed
}

func (u noOpenPortError) Error() string { return u.text }

// checkReachable returns an error unless a listener on port is reachable from outside the VM.
// belongsToApp identifies the application's sockets.
func checkReachable(port int, all []listener, belongsToApp func(inode uint64) bool) error {
	here := slices.DeleteFunc(slices.Clone(all), func(l listener) bool { return int(l.at.Port()) != port })
	if len(here) == 0 {
		others := slices.DeleteFunc(slices.Clone(all), func(l listener) bool { return l.at.Addr().IsLoopback() || !belongsToApp(l.inode) })
		if ports := portsOf(others); len(ports) > 0 {
			return fmt.Errorf("nothing listens on port %d, but the app listens on %s; EXPOSE that port, or make the app listen on %d", port, joinPorts(ports), port)
		}
		return fmt.Errorf("tcp port %d does not accept connections", port)
	}
	if slices.ContainsFunc(here, func(l listener) bool { return !l.at.Addr().IsLoopback() }) {
		return nil
	}
	return loopbackError{fmt.Sprintf("port %d is open on %s only, so it is unreachable from outside the VM; make the app listen on 0.0.0.0", port, here[0].at.Addr())}
}

func joinPorts(ports []int) string {
	const most = 3
	var out []string
	for _, p := range ports[:min(most, len(ports))] {
		out = append(out, strconv.Itoa(p))
	}
	return strings.Join(out, ", ")
}
