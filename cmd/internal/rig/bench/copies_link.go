package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/formthefog/formation/wg/wgtest"
)

// addDistantHosts returns two network namespaces, between which this process delays every packet.
// Unlike delayProxy, that also works for QUIC and for addresses that the nodes tell each other.
func addDistantHosts(ctx context.Context, e *env, roundTrip time.Duration) (here, there *env, err error) {
	var carriers errgroup.Group
	e.atEnd(carriers.Wait)
	hosts, devices := [2]env{*e, *e}, [2]tun.Device{}
	for i := range hosts {
		h := &hosts[i]
		h.Address = fmt.Sprint("10.0.0.", i+1)
		if h.NetNS, err = addNamespace(ctx, e); err != nil {
			return nil, nil, err
		}
		if err := h.NetNS.Do(func() (err error) {
			devices[i], err = tun.CreateTUN("eth0", linkMTU)
			return err
		}); err != nil {
			return nil, nil, err
		}
		e.atEnd(devices[i].Close)
		if _, err := h.NetNS.Output(ctx, "sh", "-c", "ip address add $0/24 dev eth0 && ip link set eth0 up", h.Address); err != nil {
			return nil, nil, err
		}
	}
	for i := range devices {
		carriers.Go(func() error { return carryDelayed(devices[i], devices[1-i], roundTrip/2) })
	}
	return &hosts[0], &hosts[1], nil
}

const (
	linkMTU      = 1500
	linkHeadroom = 16   // before each packet, for the device's own header
	linkPackets  = 8192 // in flight in one direction
)

// carryDelayed carries packets in one direction until from is closed.
func carryDelayed(from, to tun.Device, delay time.Duration) error {
	type late struct {
		packet []byte
		due    time.Time
	}
	flight, delivered := make(chan late, linkPackets), make(chan error)
	go func() {
		var err error
		for l := range flight {
			time.Sleep(time.Until(l.due)) // the simulated latency
			if err == nil {
				_, err = to.Write([][]byte{l.packet}, linkHeadroom)
			}
		}
		delivered <- err
	}()
	buffers, sizes := make([][]byte, from.BatchSize()), make([]int, from.BatchSize())
	for i := range buffers {
		buffers[i] = make([]byte, linkHeadroom+linkMTU)
	}
	for {
		n, err := from.Read(buffers, sizes, linkHeadroom)
		due := time.Now().Add(delay)
		for i := range n {
			flight <- late{bytes.Clone(buffers[i][:linkHeadroom+sizes[i]]), due}
		}
		if err != nil {
			close(flight)
			undelivered := <-delivered
			if errors.Is(err, os.ErrClosed) {
				err = undelivered
			}
			if errors.Is(err, os.ErrClosed) {
				return nil
			}
			return err
		}
	}
}

// addNamespace creates a network namespace that exists until e ends.
func addNamespace(ctx context.Context, e *env) (*wgtest.NetNS, error) {
	if os.Getuid() != 0 {
		return nil, errors.New("network namespaces need root")
	}
	ns, err := wgtest.AddNetNS(ctx, "bench")
	if err == nil {
		e.atEnd(ns.Remove)
	}
	return ns, err
}

// addLinkedNamespaces returns two such namespaces with the addresses 192.0.2.1 and 192.0.2.2 on a veth pair.
func addLinkedNamespaces(ctx context.Context, e *env) (first, second *wgtest.NetNS, err error) {
	first, firstErr := addNamespace(ctx, e)
	second, secondErr := addNamespace(ctx, e)
	if err := cmp.Or(firstErr, secondErr); err != nil {
		return nil, nil, err
	}
	return first, second, wgtest.Connect(ctx, first, "eth0", "192.0.2.1/24", second, "eth0", "192.0.2.2/24")
}
