package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"

	"github.com/formthefog/formation/cmd/internal/node/replicas/packaccess"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p/exchange"
	"github.com/formthefog/formation/store"
)

// peerEnv is the environment variable that passes a peerTask to a child process.
const peerEnv = "FORMATION_BENCH_PEER"

const (
	benchNetwork = "bench"
	rawProtocol  = "/formd/bench-raw/1"
)

type peerTask struct {
	Role  string // serve | raw | fetch
	Dir   string // the store's folder; for raw, the folder of the file
	Layer string // serve: the file that is moved into the pack as its layer
	From  string // multiaddr of the server, with /p2p/
	Pack  string
	How   string  // fetch: "" or "bitswap"
	Abort float64 // fetch: kill this process at this fraction of the bytes
}

// peerAnswer is the one line that a child prints. A server prints it when it is ready.
type peerAnswer struct {
	Addr    string
	Pack    string
	Seconds float64
	Synced  float64 // raw: seconds including fsync
	Bytes   int64   // transferred over the network
	Leaves  int64
	Total   int64
	RSSMiB  float64 // peak
	CPU     float64 // CPU seconds of the transfer
}

func runPeerChild(ctx context.Context, task string) error {
	var t peerTask
	if err := json.Unmarshal([]byte(task), &t); err != nil {
		return err
	}
	h, err := benchHost()
	if err != nil {
		return err
	}
	defer h.Close()
	switch t.Role {
	case "serve":
		return t.servePack(ctx, h)
	case "raw":
		return t.copyRawStream(ctx, h)
	case "fetch":
		return t.fetchPack(ctx, h)
	}
	return fmt.Errorf("role %q", t.Role)
}

// benchHost returns a host with formd's limits: libp2p's defaults plus those of exchange.
func benchHost() (host.Host, error) {
	var limits rcmgr.PartialLimitConfig
	exchange.Limits(&limits, benchNetwork)
	rm, err := rcmgr.NewResourceManager(rcmgr.NewFixedLimiter(limits.Build(rcmgr.DefaultLimits.AutoScale())))
	if err != nil {
		return nil, err
	}
	return libp2p.New(libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0"), libp2p.Transport(tcp.NewTCPTransport),
		libp2p.ResourceManager(rm), libp2p.DisableRelay(), libp2p.DisableMetrics())
}

// packAccess is a node's access check, in an empty swarm. Every peer asks as the pack's author.
type packAccess struct{ *packaccess.Rules }

var author = packaccess.Asker{Owner: stmt.KeyOf(packKey)}

// openPeer opens a store with an exchange. The returned function closes both.
func (t peerTask) openPeer(ctx context.Context, h host.Host) (*store.Store, func() error, error) {
	var g packAccess
	cfg := store.Config{Dir: t.Dir}
	if t.How != "bitswap" { // which tells all peers what it wants, and so fetches only published packs
		cfg.Privacy = &g
	}
	s, err := store.Open(cfg)
	if err != nil {
		return nil, nil, err
	}
	state := crdt.NewState(stmt.NetworkID{}, stmt.Key{}, crdt.NewModel())
	if g.Rules, err = packaccess.Open(packaccess.Config{Path: filepath.Join(t.Dir, "marks"), Store: s, View: state.View}); err != nil {
		return nil, nil, errors.Join(err, s.Close())
	}
	x, err := exchange.New(exchange.Config{
		Host: h, Network: benchNetwork, Blocks: s.Blocks(), Source: s.Source(),
		MayGet:      func(_ peer.ID, block cid.Cid) bool { return g.MayGet(ctx, author, block) },
		MayDescribe: func(ctx context.Context, _ peer.ID, root cid.Cid) bool { return g.AwaitRight(ctx, author, root) },
	})
	if err != nil {
		return nil, nil, errors.Join(err, s.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- x.Run(ctx) }()
	for !x.Running() {
		select {
		case err := <-ended:
			cancel()
			return nil, nil, errors.Join(err, s.Close())
		case <-time.After(time.Millisecond):
		}
	}
	s.SetFetcher(x)
	return s, func() error {
		cancel()
		return errors.Join(<-ended, s.Close())
	}, nil
}

func (t peerTask) servePack(ctx context.Context, h host.Host) (err error) {
	s, closePeer, err := t.openPeer(ctx, h)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closePeer()) }()
	pack, image, err := benchPack(ctx, s, t.Layer)
	if err != nil {
		return err
	}
	h.SetStreamHandler(rawProtocol, func(st network.Stream) {
		if err := sendFile(st, image); err != nil {
			fmt.Fprintln(os.Stderr, "bench peer: raw:", err)
		}
	})
	if err := printAnswer(peerAnswer{Addr: fmt.Sprintf("%s/p2p/%s", h.Addrs()[0], h.ID()), Pack: pack.String()}); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

func sendFile(st network.Stream, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return errors.Join(err, st.Reset())
	}
	defer f.Close()
	if _, err := io.CopyBuffer(struct{ io.Writer }{st}, struct{ io.Reader }{f}, make([]byte, 1<<20)); err != nil {
		return errors.Join(err, st.Reset())
	}
	return st.Close()
}

// copyRawStream copies the server's image over one libp2p stream into a file.
func (t peerTask) copyRawStream(ctx context.Context, h host.Host) error {
	from, err := connectPeer(ctx, h, t.From)
	if err != nil {
		return err
	}
	f, err := os.Create(filepath.Join(t.Dir, "raw"))
	if err != nil {
		return err
	}
	defer f.Close()
	start, cpu := time.Now(), ownCPU()
	st, err := h.NewStream(ctx, from, rawProtocol)
	if err != nil {
		return err
	}
	n, err := io.CopyBuffer(struct{ io.Writer }{f}, struct{ io.Reader }{st}, make([]byte, 1<<20))
	if err != nil {
		return err
	}
	took, worked := time.Since(start), ownCPU()-cpu
	if err := f.Sync(); err != nil {
		return err
	}
	return printAnswer(peerAnswer{
		Seconds: took.Seconds(), Synced: time.Since(start).Seconds(), Bytes: n, Total: n, CPU: worked,
	})
}

func (t peerTask) fetchPack(ctx context.Context, h host.Host) (err error) {
	s, closePeer, err := t.openPeer(ctx, h)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closePeer()) }()
	from, err := connectPeer(ctx, h, t.From)
	if err != nil {
		return err
	}
	c, err := cid.Decode(t.Pack)
	if err != nil {
		return err
	}
	var last store.Progress
	start, cpu := time.Now(), ownCPU()
	err = s.Fetch(ctx, c, store.FetchOptions{From: []peer.ID{from}, Bitswap: t.How == "bitswap", Progress: func(p store.Progress) {
		last = p
		if t.Abort > 0 && float64(p.Fetched) >= t.Abort*float64(p.Total) && p.Total > 0 {
			_ = printAnswer(peerAnswer{Bytes: p.Fetched, Total: p.Total})
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // simulate a crash
		}
	}})
	took, worked := time.Since(start), ownCPU()-cpu
	if err != nil {
		return err
	}
	rss, err := statusMiB(os.Getpid(), "VmHWM") // the peak
	if err != nil {
		return err
	}
	a := peerAnswer{Seconds: took.Seconds(), Bytes: last.Fetched, Leaves: last.Blocks, Total: last.Total, RSSMiB: rss, CPU: worked}
	return printAnswer(a)
}

func connectPeer(ctx context.Context, h host.Host, addr string) (peer.ID, error) {
	info, err := peer.AddrInfoFromString(addr)
	if err != nil {
		return "", err
	}
	return info.ID, h.Connect(ctx, *info)
}

func printAnswer(a peerAnswer) error { return json.NewEncoder(os.Stdout).Encode(a) }

// ownCPU returns this process's CPU time in seconds.
func ownCPU() float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return math.NaN()
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
}

type peerProcess struct {
	cmd *exec.Cmd
	out *bufio.Reader
}

func startPeer(ctx context.Context, e *env, t peerTask) (*peerProcess, error) {
	cmd, err := childCommand(ctx, e, peerEnv, t)
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &peerProcess{cmd: cmd, out: bufio.NewReader(out)}, cmd.Start()
}

func (c *peerProcess) readAnswer() (a peerAnswer, err error) {
	line, err := c.out.ReadBytes('\n')
	if err != nil {
		return a, fmt.Errorf("peer ended without an answer: %w", errors.Join(err, c.cmd.Wait()))
	}
	return a, json.Unmarshal(line, &a)
}

func (c *peerProcess) terminate() error {
	if err := c.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return c.cmd.Wait()
}

func runPeer(ctx context.Context, e *env, t peerTask) (peerAnswer, error) {
	c, err := startPeer(ctx, e, t)
	if err != nil {
		return peerAnswer{}, err
	}
	a, err := c.readAnswer()
	if err != nil {
		return a, err
	}
	if err := c.cmd.Wait(); err != nil && t.Abort == 0 {
		return a, err
	}
	return a, nil
}
