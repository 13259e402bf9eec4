package guestnet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestFrameFilter(t *testing.T) {
	ip := func(dst string) []byte {
		frame := make([]byte, 14+20)
		copy(frame[6:], guestMAC[:])
		binary.BigEndian.PutUint16(frame[12:], 0x0800)
		frame[14] = 0x45
		copy(frame[14+12:], net.ParseIP(guestwire.Address).To4())
		copy(frame[14+16:], net.ParseIP(dst).To4())
		return frame
	}
	ether := func(kind uint16, size int) []byte {
		frame := make([]byte, 14+size)
		copy(frame[6:], guestMAC[:])
		binary.BigEndian.PutUint16(frame[12:], kind)
		return frame
	}
	with := func(frame []byte, at int, b ...byte) []byte {
		copy(frame[at:], b)
		return frame
	}
	for _, c := range []struct {
		name  string
		frame []byte
		ok    bool
	}{
		{"gateway", ip(guestwire.Gateway), true},
		{"internet", ip("93.184.216.34"), true},
		{"broadcast", ip("255.255.255.255"), true},
		{"arp", ether(0x0806, 28), true},
		{"host loopback", ip("127.0.0.1"), false},
		{"other loopback", ip("127.200.0.9"), false},
		{"this host", ip("0.0.0.0"), false},
		{"this network", ip("0.1.2.3"), false},
		{"metadata service, which the forwarder filters", ip("169.254.169.254"), true},
		{"multicast", ip("224.0.0.251"), false},
		{"empty", nil, false},
		{"short ethernet", make([]byte, 13), false},
		{"short arp", ether(0x0806, 27), false},
		{"short ip", ether(0x0800, 19), false},
		{"ip version 0", ether(0x0800, 20), false},
		{"ipv6", ether(0x86dd, 40), false},
		{"largest", append(ip(guestwire.Gateway), make([]byte, mtu-20)...), true},
		{"too large", append(ip(guestwire.Gateway), make([]byte, mtu-19)...), false},
		{"another's MAC", with(ip(guestwire.Gateway), 6, 2), false},
		{"the gateway's MAC", with(ether(0x0806, 28), 6, 0x5a, 0x94, 0xef, 0xe4, 0x0c, 0xdd), false},
		{"another's address", with(ip(guestwire.Gateway), 14+12, 10, 0, 0, 1), false},
		{"no address yet", with(ip("255.255.255.255"), 14+12, 0, 0, 0, 0), true},
	} {
		if got := frameAllowed(c.frame); got != c.ok {
			t.Errorf("%s: allowed %v", c.name, got)
		}
	}
}

func TestFilteredNICDropsOnlyRefusedFrames(t *testing.T) {
	host, guestEnd := net.Pipe()
	arp := make([]byte, 14+28)
	copy(arp[6:], guestMAC[:])
	binary.BigEndian.PutUint16(arp[12:], 0x0806)
	framed := func(f []byte) []byte {
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(f))), f...)
	}
	go func() {
		for _, f := range [][]byte{{1, 2, 3}, arp, make([]byte, 100), arp} {
			if _, err := guestEnd.Write(framed(f)); err != nil {
				return
			}
		}
		_, _ = guestEnd.Write([]byte{0xff, 0xff, 0xff, 0xff})
	}()
	nic := &filteredNIC{Conn: host}
	var got []byte
	for {
		frame, err := nic.nextFrame()
		if err == nil {
			got = append(got, framed(frame.AsSlice())...)
		} else {
			if errors.Is(err, io.EOF) || !strings.Contains(err.Error(), "frame") {
				t.Errorf("oversized frame: got %v, want a frame error", err)
			}
			break
		}
	}
	if want := append(framed(arp), framed(arp)...); !bytes.Equal(got, want) {
		t.Errorf("got %d bytes, want %d", len(got), len(want))
	}
}

func FuzzFrameAllowed(f *testing.F) {
	f.Add([]byte{})
	f.Add(make([]byte, 14))
	f.Add(make([]byte, 60))
	f.Add(append(append(make([]byte, 6, 60), guestMAC[:]...), make([]byte, 48)...))
	f.Fuzz(func(t *testing.T, frame []byte) {
		if frameAllowed(frame) && len(frame) < 14+20 {
			t.Errorf("a frame of only %d bytes was allowed", len(frame))
		}
	})
}

// See guestwire.MTU.
func TestFullSocketTakesNoPartOfAFrame(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	frame := make([]byte, lengthPrefix+14+mtu)
	for round := range 50 {
		for err = nil; err == nil; {
			var n int
			if n, err = unix.Write(pair[0], frame); err == nil && n != len(frame) {
				t.Fatalf("the socket took %d of %d bytes", n, len(frame))
			}
		}
		if _, readErr := unix.Read(pair[1], frame[:len(frame)-round*100]); err != unix.EAGAIN || readErr != nil {
			t.Fatal(err, readErr)
		}
	}
}

var defaultLimits = limitsFor(0)
