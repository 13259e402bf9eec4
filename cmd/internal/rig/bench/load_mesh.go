package main

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	udpHeaders = header.EthernetMinimumSize + header.IPv4MinimumSize + header.UDPMinimumSize
	meshFrame  = udpHeaders + 32 + 1280 // WireGuard's own bytes, and the largest packet
	meshBurst  = 48                     // one TCP segment of 64 KiB, cut up
	// meshBursts are on their way at once.
	meshBursts = 6
)

func benchGuestMesh(ctx context.Context, e *env) (map[string]float64, error) {
	perPacket := map[string]float64{}
	for _, commit := range []string{"", comparedRelease} {
		if err := withLab(ctx, e, commit, func(ctx context.Context, l *lab) error {
			app, err := l.startVM(ctx, "app", 0, false)
			for node, name := range []string{"near", "far"} {
				var db *tappedVM
				if err == nil {
					db, err = l.startVM(ctx, name, node, false)
				}
				if err == nil {
					perPacket[name+commit], err = l.timeMeshPackets(ctx, app, db, name)
				}
			}
			return err
		}); err != nil {
			return nil, err
		}
	}
	return map[string]float64{
		"load-mesh-near-cpu-ratio": perPacket["near"] / perPacket["near"+comparedRelease],
		"load-mesh-far-cpu-ratio":  perPacket["far"] / perPacket["far"+comparedRelease],
	}, nil
}

// captureMeshFrame lets the guests shake hands, and returns a full frame that the hosts take for one of their session.
func (l *lab) captureMeshFrame(ctx context.Context, app *tappedVM, peer string) ([]byte, error) {
	var last atomic.Pointer[[]byte]
	app.fromGuest.switchTo(func(frame []byte) (int, error) {
		const data, keepAlive = 4, 32 // a kind and a size of WireGuard's messages
		if len(frame) > udpHeaders+keepAlive && frame[udpHeaders] == data && guestwire.MeshVirtual.Contains(netip.AddrFrom4([4]byte(frame[30:]))) {
			last.Store(new(bytes.Clone(frame)))
		}
		return app.shim.Write(frame)
	})
	_, err := l.runForm(ctx, "manage", "exec", "app", "--", "bash", "-c", `until (: </dev/tcp/$0.dev.formation.cloud/8080); do sleep 1; done`, peer)
	if err != nil || last.Load() == nil {
		return nil, errors.Join(errors.New("the guests have not talked"), err)
	}
	frame := make([]byte, meshFrame)
	copy(frame, *last.Load())
	ip := header.IPv4(frame[header.EthernetMinimumSize:])
	ip.SetTotalLength(uint16(len(ip)))
	ip.SetChecksum(0)
	ip.SetChecksum(^ip.CalculateChecksum())
	udp := header.UDP(ip.Payload())
	udp.SetLength(uint16(len(udp)))
	udp.SetChecksum(0)
	udp.SetChecksum(^checksum.Checksum(udp, header.PseudoHeaderChecksum(header.UDPProtocolNumber, ip.SourceAddress(), ip.DestinationAddress(), uint16(len(udp)))))
	return frame, nil
}

// timeMeshPackets returns the hosts' seconds of processor time for each packet that arrives.
func (l *lab) timeMeshPackets(ctx context.Context, app, db *tappedVM, name string) (float64, error) {
	frame, err := l.captureMeshFrame(ctx, app, name)
	if err != nil {
		return 0, err
	}
	var arrived atomic.Int64
	burst, window, sent := bytes.Repeat(withLength(frame), meshBurst), make(chan struct{}, meshBursts), 0
	db.toGuest.switchTo(func(frame []byte) (int, error) {
		if len(frame) != meshFrame {
			return db.qemu.Write(frame)
		}
		if arrived.Add(1)%meshBurst == 0 {
			wakeup.TryPut(window, struct{}{})
		}
		return len(frame), nil
	})
	const duration = 5 * time.Second
	used, err := l.hostTime(func() (err error) {
		for began := time.Now(); time.Since(began) < duration && err == nil; sent++ {
			if sent >= meshBursts {
				wakeup.WaitAtMost(100*time.Millisecond, window) // or else packets are lost
			}
			_, err = app.shim.Conn.Write(burst)
		}
		return err
	}, app, db)
	packets := float64(arrived.Load())
	l.e.logf("mesh, %s: %.0f Mbit/s, %.1f µs a packet, %.0f of %d arrived",
		name, packets*1280*8/1e6/duration.Seconds(), used.Seconds()*1e6/packets, packets, sent*meshBurst)
	if packets < float64(sent*meshBurst)/2 {
		err = errors.Join(err, errors.New("most packets were lost"))
	}
	return used.Seconds() / packets, err
}
