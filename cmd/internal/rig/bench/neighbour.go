package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/wg/wgtest"
)

// The limits are low enough for emulated guests to reach. The link carries a fifth more.
const (
	neighbourSendLimit = 4 << 20
	neighbourDiskLimit = 24 << 20
	neighbourLink      = "40mbit"
	neighbourWindow    = 10 * time.Second
)

// neighbourScript sends to the port $1 by $2 TCP connections and $3 UDP flows, and starts $2 writers.
const neighbourScript = `
for i in $(seq $2); do
	dd if=/dev/zero bs=64k >/dev/tcp/192.0.2.2/$1 &
	while :; do dd if=/dev/zero of=/run/formation/disk/load$i bs=512k count=64 oflag=direct,dsync conv=notrunc; done &
done </dev/null >/dev/null 2>&1
for i in $(seq $3); do dd if=/dev/zero bs=16k >/dev/udp/192.0.2.2/$1 & done </dev/null >/dev/null 2>&1`

// benchNeighbour runs two strangers' VMs behind a slow link. One sends and writes with all its might. The
// other then starts one connection and one writer, and is measured from that moment.
func benchNeighbour(ctx context.Context, e *env) (out map[string]float64, err error) {
	var server *wgtest.NetNS
	if e.NetNS, server, err = addLinkedNamespaces(ctx, e); err != nil {
		return nil, err
	}
	if _, err := e.NetNS.Output(ctx, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", neighbourLink, "burst", "128k", "latency", "50ms"); err != nil {
		return nil, err
	}
	var arrived [2]atomic.Uint64
	for i := range arrived {
		if err := server.Do(func() error { return countArrivals(ctx, fmt.Sprint("192.0.2.2:", 5201+i), &arrived[i]) }); err != nil {
			return nil, err
		}
	}
	vm, err := benchVM(ctx, e)
	if err != nil {
		return nil, err
	}
	hog, neighbour := vm, vm
	hog.ID, neighbour.ID = "hog-0", "neighbour-0"
	flows, err := flowlog.Open(filepath.Join(e.Dir, "flows"), slog.Default())
	if err != nil {
		return nil, err
	}
	var lifted atomic.Bool
	cfg := vmhost.Config{Dir: filepath.Join(e.Dir, "vms"), Templates: "off", Egress: []netip.Prefix{netip.MustParsePrefix("192.0.2.2/32")},
		Strangers: &vmhost.StrangerRules{Limits: vmhost.Limits{Rates: vmhost.Rates{SendSpeed: neighbourSendLimit, DiskSpeed: neighbourDiskLimit}},
			IsStranger: func(string) bool { return !lifted.Load() }, Flows: flows}}
	err = withManagerOf(ctx, e, cfg, func(ctx context.Context, m *vmhost.Manager) error {
		if _, err := m.ReadUsage(ctx); err != nil { // only later runs are measured
			return err
		}
		if _, err := syncUntil(ctx, m, []vmspec.VM{hog, neighbour}, func(list []vmspec.Status) bool {
			return !slices.ContainsFunc(list, func(s vmspec.Status) bool { return !s.Ready && s.Phase != vmspec.Failed })
		}); err != nil {
			return err
		}
		var got loadRates
		for _, phase := range []struct {
			name  string
			begin func() error
		}{
			{"the busy guest alone", func() error {
				return inGuest(ctx, m, hog.ID, io.Discard, "bash", "-c", neighbourScript, "load", "5201", "8", "2")
			}},
			{"both guests", func() error {
				return inGuest(ctx, m, neighbour.ID, io.Discard, "bash", "-c", neighbourScript, "load", "5202", "1", "0")
			}},
			{"both guests without limits", func() error {
				out = map[string]float64{
					"neighbour-send-share": 100 * got.sent[1] / (neighbourSendLimit / 2), "neighbour-write-share": 100 * got.written[1] / (neighbourDiskLimit / 2),
					"neighbour-total": 100 * max((got.sent[0]+got.sent[1])/neighbourSendLimit, (got.written[0]+got.written[1])/neighbourDiskLimit),
				}
				lifted.Store(true)
				return sleepContext(ctx, 3*time.Second)
			}},
		} {
			err := phase.begin()
			if err == nil {
				got, err = measureLoad(ctx, m, &arrived)
			}
			if err != nil {
				return err
			}
			const mib = 1 << 20
			e.logf("neighbour, %s: they send %.2f and %.2f MiB/s, and write %.1f and %.1f MiB/s",
				phase.name, got.sent[0]/mib, got.sent[1]/mib, got.written[0]/mib, got.written[1]/mib)
		}
		return nil
	})
	return out, err
}

// loadRates are the bytes per second of the busy guest and of its neighbour.
type loadRates struct{ sent, written [2]float64 }

func measureLoad(ctx context.Context, m *vmhost.Manager, arrived *[2]atomic.Uint64) (r loadRates, err error) {
	var times [2]time.Time
	for step, sign := range []float64{-1, 1} {
		if err := sleepContext(ctx, time.Duration(step)*neighbourWindow); err != nil {
			return r, err
		}
		usage, err := m.ReadUsage(ctx) // sorted by VM
		times[step] = time.Now()
		if err != nil || len(usage) != 2 {
			return r, errors.Join(fmt.Errorf("got the usage of %d VMs, want 2", len(usage)), err)
		}
		for i, u := range usage {
			r.sent[i], r.written[i] = r.sent[i]+sign*float64(arrived[i].Load()), r.written[i]+sign*float64(u.Written)
		}
	}
	for i, seconds := 0, times[1].Sub(times[0]).Seconds(); i < 2; i++ {
		r.sent[i], r.written[i] = r.sent[i]/seconds, r.written[i]/seconds
	}
	return r, nil
}

// countArrivals adds the bytes that arrive at address by TCP and UDP, until ctx ends.
func countArrivals(ctx context.Context, address string, bytes *atomic.Uint64) error {
	count := func(c net.Conn) {
		defer context.AfterFunc(ctx, func() { c.Close() })()
		defer c.Close()
		for buf, n, err := make([]byte, 64<<10), 0, error(nil); err == nil; {
			n, err = c.Read(buf)
			bytes.Add(uint64(n))
		}
	}
	datagrams, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(address)))
	if err != nil {
		return err
	}
	go count(datagrams)
	streams, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { streams.Close() })
	go func() {
		for c, err := streams.Accept(); err == nil; c, err = streams.Accept() {
			go count(c)
		}
	}()
	return nil
}
