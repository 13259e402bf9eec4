package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/formthefog/formation/wg/wgtest"
)

// withDistantHosts calls f with two network namespaces, between which this process delays every packet.
// Unlike delayProxy, that also works for QUIC and for addresses that the nodes tell each other.
func withDistantHosts(ctx context.Context, e *env, roundTrip time.Duration, f func(here, there *env) error) (err error) {
	var carriers sync.WaitGroup
	var failures [2]error
	defer func() {
		carriers.Wait()
		err = errors.Join(err, failures[0], failures[1])
	}()
	hosts, devices := [2]env{*e, *e}, [2]tun.Device{}
	for i := range hosts {
		h := &hosts[i]
		h.Address = fmt.Sprint("10.0.0.", i+1)
		if h.NetNS, err = wgtest.AddNetNS(ctx, fmt.Sprint("far", i)); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, h.NetNS.Remove()) }()
		if err := h.NetNS.Do(func() (err error) {
			devices[i], err = tun.CreateTUN("eth0", linkMTU)
			return err
		}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, devices[i].Close()) }()
		if _, err := h.NetNS.Output(ctx, "sh", "-c", "ip address add $0/24 dev eth0 && ip link set eth0 up", h.Address); err != nil {
			return err
		}
	}
	for i := range devices {
		carriers.Go(func() { failures[i] = carryDelayed(devices[i], devices[1-i], roundTrip/2) })
	}
	return f(&hosts[0], &hosts[1])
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
			if undelivered := <-delivered; errors.Is(err, os.ErrClosed) {
				err = undelivered
			}
			if errors.Is(err, os.ErrClosed) {
				return nil
			}
			return err
		}
	}
}
