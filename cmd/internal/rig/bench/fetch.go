package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

const (
	fetchBytes   = 256 << 20
	farRoundTrip = 80 * time.Millisecond // round trip
)

// measureFetch compares three transfers between two processes over loopback TCP: a raw libp2p
// stream into a file, a verified and synced fetch of a pack of the same size, and that fetch by
// bitswap. The raw stream is timed with and without fsync, because a slow disk limits every durable
// transfer.
func measureFetch(ctx context.Context, e *env) (map[string]float64, error) {
	s, err := startServer(ctx, e, fetchBytes)
	if err != nil {
		return nil, err
	}
	raw, err := s.runClient(ctx, e, peerTask{Role: "raw", Dir: e.Dir})
	if err != nil {
		return nil, err
	}
	fast, err := s.runClient(ctx, e, peerTask{Role: "fetch", Dir: filepath.Join(e.Dir, "bulk")})
	if err != nil {
		return nil, err
	}
	slow, err := s.runClient(ctx, e, peerTask{Role: "fetch", Dir: filepath.Join(e.Dir, "bitswap"), How: "bitswap"})
	if err != nil {
		return nil, err
	}
	e.logf("raw stream %.2f s, synced %.2f s (cpu %.2f s), fetch %.2f s (%.2f s), bitswap %.2f s (%.2f s)",
		raw.Seconds, raw.Synced, raw.CPU, fast.Seconds, fast.CPU, slow.Seconds, slow.CPU)
	return map[string]float64{
		"fetch-ratio":                 raw.Seconds / fast.Seconds,
		"fetch-durable-ratio":         raw.Synced / fast.Seconds,
		"fetch-cpu-ratio":             fast.CPU / raw.CPU,
		"fetch-bitswap-ratio":         raw.Seconds / slow.Seconds,
		"fetch-bitswap-durable-ratio": raw.Synced / slow.Seconds,
		"fetch-client-rss":            fast.RSSMiB,
		"fetch-bitswap-client-rss":    slow.RSSMiB,
	}, nil
}

// measureFarFetch compares stream and fetch through a proxy that adds farRoundTrip.
func measureFarFetch(ctx context.Context, e *env) (map[string]float64, error) {
	s, err := startServer(ctx, e, fetchBytes)
	if err != nil {
		return nil, err
	}
	far, err := delayProxy(ctx, e, s.Addr, farRoundTrip/2)
	if err != nil {
		return nil, err
	}
	raw, err := runPeer(ctx, e, peerTask{Role: "raw", Dir: e.Dir, From: far})
	if err != nil {
		return nil, err
	}
	fast, err := runPeer(ctx, e, peerTask{Role: "fetch", Dir: filepath.Join(e.Dir, "bulk"), From: far, Pack: s.Pack})
	if err != nil {
		return nil, err
	}
	e.logf("at %v: raw stream %.2f s, fetch %.2f s", farRoundTrip, raw.Seconds, fast.Seconds)
	return map[string]float64{"fetch-80ms-ratio": raw.Seconds / fast.Seconds}, nil
}

// measureResume kills a fetch with SIGKILL at half of its bytes. It counts what a second fetch
// transfers, and what a third transfers when nothing is missing.
func measureResume(ctx context.Context, e *env) (map[string]float64, error) {
	s, err := startServer(ctx, e, fetchBytes)
	if err != nil {
		return nil, err
	}
	// The proxy slows the link, so that the fetch cannot finish before the kill.
	slow, err := delayProxy(ctx, e, s.Addr, farRoundTrip/2)
	if err != nil {
		return nil, err
	}
	task := peerTask{Role: "fetch", Dir: filepath.Join(e.Dir, "client"), From: slow, Pack: s.Pack, Abort: 0.5}
	killed, err := runPeer(ctx, e, task)
	if err != nil {
		return nil, err
	}
	task.Abort = 0
	again, err := runPeer(ctx, e, task)
	if err != nil {
		return nil, err
	}
	e.logf("killed after %d of %d bytes; then %d more", killed.Bytes, killed.Total, again.Bytes)
	values := map[string]float64{"fetch-resume-bytes": 100 * float64(again.Bytes) / float64(again.Total)}
	third, err := runPeer(ctx, e, task)
	if err == nil {
		values["fetch-identical-leaves"] = float64(third.Leaves)
	}
	return values, err
}

func measureBigFetch(ctx context.Context, e *env) (map[string]float64, error) {
	s, err := startServer(ctx, e, 1<<30)
	if err != nil {
		return nil, err
	}
	a, err := runPeer(ctx, e, peerTask{Role: "fetch", Dir: filepath.Join(e.Dir, "client"), From: s.Addr, Pack: s.Pack})
	if err != nil {
		return nil, err
	}
	return map[string]float64{"fetch-client-rss-1gib": a.RSSMiB}, nil
}

// packServer is the peer that has the pack.
type packServer struct {
	*peerProcess
	peerAnswer
}

// runClient runs a client against the server. The answer's CPU includes both sides.
func (s *packServer) runClient(ctx context.Context, e *env, t peerTask) (peerAnswer, error) {
	before, err := cpuTime(s.cmd.Process.Pid)
	if err != nil {
		return peerAnswer{}, err
	}
	t.From, t.Pack = s.Addr, s.Pack
	a, err := runPeer(ctx, e, t)
	if err != nil {
		return a, err
	}
	after, err := cpuTime(s.cmd.Process.Pid)
	a.CPU += (after - before).Seconds()
	return a, err
}

func startServer(ctx context.Context, e *env, size int64) (*packServer, error) {
	layer := filepath.Join(e.Dir, "layer")
	if err := writeNoise(layer, size); err != nil {
		return nil, err
	}
	c, err := startPeer(ctx, e, peerTask{Role: "serve", Dir: filepath.Join(e.Dir, "server"), Layer: layer})
	if err != nil {
		return nil, err
	}
	a, err := c.readAnswer()
	if err == nil {
		e.atEnd(c.terminate)
	}
	return &packServer{c, a}, err
}

// writeNoise writes a file that compression and deduplication cannot shrink.
func writeNoise(path string, size int64) (err error) {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Sync(), f.Close()) }()
	_, err = io.CopyN(f, rand.NewChaCha8([32]byte{1}), size)
	return err
}

var packKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

// benchPack creates a pack with the file as its only layer, on a tiny base.
func benchPack(ctx context.Context, s *store.Store, layer string) (pack cid.Cid, image string, err error) {
	tiny := func(kind string) (rootnode.Entry, error) {
		path := layer + "." + kind
		if err := os.WriteFile(path, []byte(kind), 0o600); err != nil {
			return rootnode.Entry{}, err
		}
		return s.AddImage(ctx, path, kind, "raw")
	}
	kernel, err := tiny("kernel")
	if err != nil {
		return cid.Undef, "", err
	}
	rootfs, err := tiny("rootfs")
	if err != nil {
		return cid.Undef, "", err
	}
	base, err := s.PutBase(ctx, rootnode.Base{Name: "bench", Kernel: kernel, Rootfs: rootfs}, packKey)
	if err != nil {
		return cid.Undef, "", err
	}
	e, err := s.AddImage(ctx, layer, "layer", "raw")
	if err != nil {
		return cid.Undef, "", err
	}
	if image, err = s.Path(e); err != nil {
		return cid.Undef, "", err
	}
	pack, err = s.PutPack(ctx, rootnode.Root{Name: "bench", Base: base, Layers: []rootnode.Entry{e}}, packKey)
	return pack, image, err
}

// proxyBuffer limits the data in flight in one direction.
const proxyBuffer = 1024 // reads of up to 64 KiB

// delayProxy simulates a distant link without netem, and returns addr with the proxy's port.
func delayProxy(ctx context.Context, e *env, addr string, delay time.Duration) (through string, err error) {
	parts := strings.Split(addr, "/") // /ip4/IP/tcp/PORT/p2p/ID
	if len(parts) != 7 {
		return "", fmt.Errorf("address %s", addr)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	e.atEnd(l.Close)
	target := net.JoinHostPort(parts[2], parts[4])
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return // the listener is closed
			}
			out, err := (&net.Dialer{}).DialContext(ctx, "tcp", target)
			if err != nil {
				in.Close()
				return
			}
			go copyDelayed(in, out, delay)
			go copyDelayed(out, in, delay)
		}
	}()
	parts[4] = strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
	return strings.Join(parts, "/"), nil
}

func copyDelayed(from, to net.Conn, delay time.Duration) {
	type late struct {
		data []byte
		due  time.Time
	}
	flight := make(chan late, proxyBuffer)
	go func() {
		defer to.Close()
		for l := range flight {
			time.Sleep(time.Until(l.due)) // the simulated latency
			if _, err := to.Write(l.data); err != nil {
				break
			}
		}
		for range flight { // drain, so that the reader can end
		}
	}()
	defer close(flight)
	defer from.Close()
	for {
		buf := make([]byte, 64<<10)
		n, err := from.Read(buf)
		if n > 0 {
			flight <- late{buf[:n], time.Now().Add(delay)}
		}
		if err != nil {
			return
		}
	}
}
