package guestnet

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func addrPort(s string) netip.AddrPort { return netip.MustParseAddrPort(s) }

// remoteN returns the n-th real address.
func remoteN(n int) netip.AddrPort { return addrPort(fmt.Sprintf("[2001:db8::%x]:7", n+1)) }

// A virtual address keeps its peer while it is in use. The table has the pinned peers and the most
// recent others.
func TestVirtualAddresses(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := addressTable{limit: 4}
		var told, recent []netip.AddrPort // recent: oldest first
		use := func(a netip.AddrPort) {
			recent = append(slices.DeleteFunc(recent, func(b netip.AddrPort) bool { return a == b }), a)
		}
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			switch rapid.IntRange(0, 4).Draw(t, "step") {
			case 0:
				told = nil
				for _, n := range rapid.SliceOfNDistinct(rapid.IntRange(0, 9), 0, 3, rapid.ID[int]).Draw(t, "told") {
					told = append(told, remoteN(n))
				}
				v.pinOnly(told)
				for _, a := range told {
					use(a)
				}
			default:
				a := remoteN(rapid.IntRange(0, 9).Draw(t, "remote"))
				if _, ok := v.virtualAddress(a); !ok {
					t.Fatal("no virtual address was assigned, although unpinned entries could be evicted")
				}
				use(a)
			}
			if len(v.byReal) != len(v.byVirtual) || len(v.byReal) != v.order.Len() || len(v.byReal) > v.limit {
				t.Fatalf("%d, %d, %d entries", len(v.byReal), len(v.byVirtual), v.order.Len())
			}
			for real, e := range v.byReal {
				at := e.Value.(*addressMapping).virtual
				if got, ok := v.byVirtual[at]; !ok || got.Value.(*addressMapping).real != real || !guestwire.MeshVirtual.Contains(at.Addr()) {
					t.Fatalf("%s has the virtual address %s, which is out of range or maps back to %v", real, at, got)
				}
			}
			for _, a := range told {
				if _, ok := v.byReal[a]; !ok {
					t.Fatalf("the pinned peer %s was evicted", a)
				}
			}
			if last := recent[max(0, len(recent)-1):]; len(last) == 1 {
				if _, ok := v.byReal[last[0]]; !ok {
					t.Fatal("the most recently used address was evicted")
				}
			}
		}
	})
}

func TestVirtualAddressesOfUnknownSendersAreEvicted(t *testing.T) {
	v := addressTable{limit: 2}
	v.pinOnly([]netip.AddrPort{remoteN(0), remoteN(1)})
	if _, ok := v.virtualAddress(remoteN(2)); ok {
		t.Error("an unknown sender got a virtual address although all entries are pinned")
	}
	v.pinOnly([]netip.AddrPort{remoteN(0)})
	at, ok := v.virtualAddress(remoteN(2))
	if real, known := v.realAddress(at); !ok || !known || real != remoteN(2) {
		t.Errorf("the unknown sender's virtual address maps back to %s (assigned: %v)", real, ok)
	}
	if _, known := v.byReal[remoteN(1)]; known {
		t.Error("the unpinned peer was not evicted")
	}
}

// fromGuest is the frame of a datagram that the guest sends.
func fromGuest(payload string, to netip.AddrPort) []byte {
	frame := appendMeshFrame(nil, []byte(payload), to)[4:]
	copy(frame[6:12], guestMAC[:])
	ip := header.IPv4(frame[header.EthernetMinimumSize:])
	src := ip.SourceAddress()
	ip.SetSourceAddress(ip.DestinationAddress())
	ip.SetDestinationAddress(src)
	udp := header.UDP(ip.Payload())
	udp.SetDestinationPort(to.Port())
	udp.SetSourcePort(guestwire.MeshPort)
	return resum(frame)
}

// resum corrects the checksums of a frame.
func resum(frame []byte) []byte {
	ip := header.IPv4(frame[header.EthernetMinimumSize:])
	ip.SetChecksum(0)
	ip.SetChecksum(^ip.CalculateChecksum())
	udp := header.UDP(ip.Payload())
	udp.SetChecksum(0)
	sum := header.PseudoHeaderChecksum(header.UDPProtocolNumber, ip.SourceAddress(), ip.DestinationAddress(), uint16(len(udp)))
	udp.SetChecksum(^udp.CalculateChecksum(checksum.Checksum(udp.Payload(), sum)))
	return frame
}

func TestOnlyWholeDatagramsOfTheMesh(t *testing.T) {
	to := addrPort("198.18.0.7:51820")
	ipOf := func(f []byte) header.IPv4 { return header.IPv4(f[header.EthernetMinimumSize:]) }
	udpOf := func(f []byte) header.UDP { return header.UDP(ipOf(f).Payload()) }
	for _, tt := range []struct {
		name   string
		change func(f []byte) []byte
		mesh   bool // the mesh intercepts it
		ok     bool
	}{
		{"unchanged", func(f []byte) []byte { return f }, true, true},
		{"without a checksum", func(f []byte) []byte { udpOf(f).SetChecksum(0); return f }, true, true},
		{"padded", func(f []byte) []byte { return append(f, 0, 0) }, true, true},
		{"a wrong checksum", func(f []byte) []byte { udpOf(f).SetChecksum(1); return f }, true, false},
		{"a wrong IP checksum", func(f []byte) []byte { ipOf(f).SetChecksum(1); return f }, true, false},
		{"a fragment", func(f []byte) []byte {
			ipOf(f).SetFlagsFragmentOffset(header.IPv4FlagMoreFragments, 0)
			return resum(f)
		}, true, false},
		{"the last fragment", func(f []byte) []byte { ipOf(f).SetFlagsFragmentOffset(0, 8); return resum(f) }, true, false},
		{"another source port", func(f []byte) []byte { udpOf(f).SetSourcePort(53); return resum(f) }, true, false},
		{"port 0", func(f []byte) []byte { udpOf(f).SetDestinationPort(0); return resum(f) }, true, false},
		{"longer than its UDP length field", func(f []byte) []byte { udpOf(f).SetLength(9); return resum(f) }, true, false},
		{"shorter than its UDP length field", func(f []byte) []byte { udpOf(f).SetLength(99); return resum(f) }, true, false},
		{"a truncated IP packet", func(f []byte) []byte { return f[:len(f)-1] }, true, false},
		{"TCP", func(f []byte) []byte { f[23] = 6; return resum(f) }, true, false},
		{"too short for a UDP header", func(f []byte) []byte {
			ipOf(f).SetTotalLength(header.IPv4MinimumSize + 4)
			ipOf(f).SetChecksum(0)
			ipOf(f).SetChecksum(^ipOf(f).CalculateChecksum())
			return f
		}, true, false},
		{"a destination outside the mesh", func(f []byte) []byte {
			ipOf(f).SetDestinationAddress(tcpip.AddrFrom4([4]byte{93, 184, 216, 34}))
			return resum(f)
		}, false, false},
		{"ARP", func(f []byte) []byte { f[13] = 6; return f }, false, false},
		{"nothing", func([]byte) []byte { return nil }, false, false},
	} {
		f := tt.change(fromGuest("hello", to))
		if got := isForMesh(f); got != tt.mesh {
			t.Errorf("%s: isForMesh returned %v", tt.name, got)
		}
		if !tt.mesh {
			continue
		}
		b, at, ok := meshDatagram(f)
		if ok != tt.ok || ok && (string(b) != "hello" || at != to) {
			t.Errorf("%s: %q to %s, %v", tt.name, b, at, ok)
		}
	}
}

// meshRig is a guest with a stack of its own, and the shim's part in its mesh.
type meshRig struct {
	t     *testing.T
	mesh  *Mesh
	guest *gonet.UDPConn // at guestwire.MeshPort
}

func newMeshRig(t *testing.T) *meshRig {
	n, err := newNetwork(defaultLimits, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	mesh := new(Mesh)
	t.Cleanup(n.JoinMesh(mesh, ""))
	at := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4(guestAddress.As4()), Port: guestwire.MeshPort}
	c, err := gonet.DialUDP(guestOn(t, n), &at, nil, ipv4.ProtocolNumber)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	testwait.Until(t, time.Minute, "the NIC is attached", func() bool {
		n.wire.mu.Lock()
		defer n.wire.mu.Unlock()
		return n.wire.nic != nil
	})
	return &meshRig{t, mesh, c}
}

func (r *meshRig) formd() *MeshPort {
	r.t.Helper()
	ours, theirs := net.Pipe()
	attached, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		defer theirs.Close()
		r.mesh.Serve(context.Background(), theirs, func() bool { close(attached); return true }, func([]guestwire.Location) {})
	}()
	r.t.Cleanup(func() {
		ours.Close()
		<-done
	})
	<-attached
	return NewMeshPort(ours)
}

// hears expects a datagram at the guest and returns its sender.
func (r *meshRig) hears(want string) net.Addr {
	r.t.Helper()
	if err := r.guest.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		r.t.Fatal(err)
	}
	buf := make([]byte, 2000)
	n, from, err := r.guest.ReadFrom(buf)
	if err != nil || string(buf[:n]) != want {
		r.t.Fatalf("the guest received %q, %v; want %q", buf[:n], err, want)
	}
	return from
}

func receives(t *testing.T, p *MeshPort, want string, to netip.AddrPort) {
	t.Helper()
	b, at, err := p.Receive()
	if err != nil || string(b) != want || at != to {
		t.Fatalf("formd received %q for %s, %v; want %q for %s", b, at, err, want, to)
	}
}

// An unknown sender gets a virtual address at which the guest can answer; announced peers have one
// already. The addresses outlive formd.
func TestDatagramsOfTheMesh(t *testing.T) {
	r := newMeshRig(t)
	port := r.formd()
	phone, host := addrPort("203.0.113.9:4242"), addrPort("[fd00::7]:1")
	if err := port.Send([]byte("hello"), phone); err != nil {
		t.Fatal(err)
	}
	from := r.hears("hello")
	if !guestwire.MeshVirtual.Contains(from.(*net.UDPAddr).AddrPort().Addr()) {
		t.Errorf("the guest sees the phone at %s, which is not a virtual address", from)
	}
	if _, err := r.guest.WriteTo([]byte("hi"), from); err != nil {
		t.Fatal(err)
	}
	receives(t, port, "hi", phone)
	if err := port.Locate([]MeshLocation{{Key: [32]byte{1}, At: host}}); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, time.Minute, "the shim stores the peer's location", func() bool { return len(r.mesh.Locations()) == 1 })
	told := r.mesh.Locations()[0]
	if _, err := r.guest.WriteTo([]byte("peer"), net.UDPAddrFromAddrPort(told.At)); err != nil || told.Key != KeyText([32]byte{1}) {
		t.Fatal(err, told)
	}
	receives(t, port, "peer", host)
	// Datagrams to an unknown address, or from another port than WireGuard's, are dropped.
	if _, err := r.guest.WriteTo([]byte("lost"), net.UDPAddrFromAddrPort(nthVirtualAddress(100))); err != nil {
		t.Fatal(err)
	}

	next := r.formd() // an upgrade, which closes the previous connection
	if _, _, err := port.Receive(); err == nil {
		t.Error("the replaced formd connection still receives the guest's datagrams")
	}
	if _, err := r.guest.WriteTo([]byte("again"), from); err != nil {
		t.Fatal(err)
	}
	receives(t, next, "again", phone)
	if err := next.Send([]byte("back"), phone); err != nil {
		t.Fatal(err)
	}
	if again := r.hears("back"); again.String() != from.String() {
		t.Errorf("the phone's virtual address changed from %s to %s", from, again)
	}
	if err := next.Send(make([]byte, maxDatagram+1), phone); err != nil { // is lost
		t.Fatal(err)
	}
	largest := strings.Repeat("x", maxDatagram)
	if err := next.Send([]byte(largest), phone); err != nil {
		t.Fatal(err)
	}
	r.hears(largest)
}

func TestLargeDatagramsGoOnlyWhereFormdAllowsThem(t *testing.T) {
	r := newMeshRig(t)
	port, near, far := r.formd(), addrPort("[fd00::7]:1"), addrPort("[fd00::8]:1")
	if err := port.Locate([]MeshLocation{{At: far}, {At: near, Large: true}}); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, time.Minute, "the shim stores the locations", func() bool { return len(r.mesh.Locations()) == 2 })
	told, large := r.mesh.Locations(), strings.Repeat("x", maxLargeDatagram)
	if told[0].Large || !told[1].Large {
		t.Errorf("the guest learns %+v", told)
	}
	r.mesh.interceptFrame(fromGuest(large, told[0].At))
	r.mesh.interceptFrame(fromGuest(large, told[1].At))
	receives(t, port, large, near)

	next := r.formd() // it has allowed none yet
	r.mesh.interceptFrame(fromGuest(large, told[1].At))
	r.mesh.interceptFrame(fromGuest("small", told[1].At))
	receives(t, next, "small", near)
}

// A formd that does not read blocks neither the guest nor the next formd.
func TestDatagramsOfTheMeshAreDropped(t *testing.T) {
	r := newMeshRig(t)
	r.formd()
	at, _ := r.mesh.table.virtualAddress(addrPort("203.0.113.9:4242"))
	frame := fromGuest("x", at)
	for range 3 * maxMeshQueue {
		if !r.mesh.interceptFrame(slices.Clone(frame)) {
			t.Fatal("a mesh frame was not intercepted while formd was not reading")
		}
	}
	next := r.formd()
	if !r.mesh.interceptFrame(slices.Clone(frame)) {
		t.Fatal("a mesh frame was not intercepted after a new formd connected")
	}
	receives(t, next, "x", addrPort("203.0.113.9:4242"))
}

func FuzzMeshDatagram(f *testing.F) {
	f.Add(fromGuest("hello", addrPort("198.18.0.7:51820")))
	f.Add(make([]byte, 34))
	f.Fuzz(func(t *testing.T, frame []byte) {
		if !frameAllowed(frame) || !isForMesh(frame) {
			return
		}
		b, to, ok := meshDatagram(frame)
		if ok && (len(b) > maxLargeDatagram || !guestwire.MeshVirtual.Contains(to.Addr()) || to.Port() == 0) {
			t.Fatalf("%d bytes to %s", len(b), to)
		}
	})
}

// Every accepted frame is one that a MeshPort would write.
func FuzzMeshFrame(f *testing.F) {
	var b bytes.Buffer
	p := NewMeshPort(pipeTo{&b})
	if err := errors.Join(p.Send([]byte("hello"), remoteN(1)), p.Locate([]MeshLocation{{[32]byte{1}, remoteN(2), true}}), p.Locate(nil)); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add([]byte{0, 1, 3})
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		buffered := bufio.NewReaderSize(r, 64<<10)
		b, addr, where, err := readMeshFrame(buffered)
		if err != nil {
			return
		}
		var again bytes.Buffer
		p := NewMeshPort(pipeTo{&again})
		if addr.IsValid() {
			q := NewMeshQueue()
			q.AddLarge(b, addr)
			err = q.SendTo(p)
		} else {
			err = p.Locate(where)
		}
		if read := in[:len(in)-r.Len()-buffered.Buffered()]; err != nil || !bytes.Equal(again.Bytes(), read) || int(binary.BigEndian.Uint16(in)) != len(read)-2 {
			t.Fatalf("frame %x was re-encoded as %x", read, again.Bytes())
		}
	})
}

// pipeTo is a connection that is only written.
type pipeTo struct{ io.Writer }

func (pipeTo) Read([]byte) (int, error)         { return 0, io.EOF }
func (pipeTo) Close() error                     { return nil }
func (pipeTo) LocalAddr() net.Addr              { return nil }
func (pipeTo) RemoteAddr() net.Addr             { return nil }
func (pipeTo) SetDeadline(time.Time) error      { return nil }
func (pipeTo) SetReadDeadline(time.Time) error  { return nil }
func (pipeTo) SetWriteDeadline(time.Time) error { return nil }
