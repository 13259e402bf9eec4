package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// internet is three nodes in network namespaces: one public, and two behind separate NATs.
type internet struct {
	public, a, b *proc
	natA         *wgtest.Namespace
	joined       time.Time // when b was ready
}

// 44.128.0.0/16 is for experiments, and public as far as libp2p can tell.
const wanNet = "44.128.0."

// newInternet sets up the NATs. With masquerade "" they keep ports where they can. With
// "fully-random" they use a new port for each destination.
func newInternet(t *testing.T, masquerade string) *internet {
	t.Helper()
	forwards := func(n *wgtest.Namespace) { n.Run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward") }
	in := &internet{}
	wan, r := wgtest.NewNamespace(t, "wan"), wgtest.NewNamespace(t, "r")
	forwards(wan)
	wgtest.Link(wan, "r", wanNet+"9/30", r, "eth0", wanNet+"10/30")
	r.Run("ip", "route", "add", "default", "via", wanNet+"9")
	var hosts []*wgtest.Namespace
	for i := range 2 {
		nat, host := wgtest.NewNamespace(t, fmt.Sprint("nat", i)), wgtest.NewNamespace(t, fmt.Sprint("host", i))
		forwards(nat)
		wgtest.Link(wan, fmt.Sprint("nat", i), fmt.Sprint(wanNet, 1+4*i, "/30"), nat, "wan0", fmt.Sprint(wanNet, 2+4*i, "/30"))
		nat.Run("ip", "route", "add", "default", "via", fmt.Sprint(wanNet, 1+4*i))
		nat.NAT("wan0", masquerade)
		wgtest.Link(nat, "lan0", fmt.Sprintf("172.20.%d.1/24", i), host, "eth0", fmt.Sprintf("172.20.%d.2/24", i))
		host.Run("ip", "route", "add", "default", "via", fmt.Sprintf("172.20.%d.1", i))
		hosts = append(hosts, host)
		if i == 0 {
			in.natA = nat
		}
	}
	in.public = newProcIn(t, r, "--accept", "any").start()
	ticket := in.public.ticket()
	in.a = newProcIn(t, hosts[0], "--join", ticket).start()
	in.b = newProcIn(t, hosts[1], "--join", ticket).start()
	in.joined = time.Now()
	return in
}

// meshPeer returns p's view of its mesh peer o.
func (p *proc) meshPeer(o *proc) (api.MeshPeer, error) {
	m, err := p.local.Mesh(p.t.Context())
	if err != nil {
		return api.MeshPeer{}, err
	}
	for _, v := range m.Peers {
		if v.Node == o.key {
			return v, nil
		}
	}
	return api.MeshPeer{}, fmt.Errorf("%s is no peer", o.key)
}

// waitForPath waits until p reaches o by that kind of path.
func (p *proc) waitForPath(o *proc, d time.Duration, path string) api.MeshPeer {
	p.t.Helper()
	var v api.MeshPeer
	testwait.UntilNil(p.t, d, "a path that is "+path, func() (err error) {
		if v, err = p.meshPeer(o); err == nil && v.Path != path {
			err = fmt.Errorf("the path is %s", v.Path)
		}
		return err
	})
	return v
}

// waitForPings waits until about thirty pings have been answered.
func (p *proc) waitForPings(o *proc) {
	p.t.Helper()
	const bytes = 30 * 128
	before, err := p.meshPeer(o)
	if err != nil {
		p.t.Fatal(err)
	}
	testwait.UntilNil(p.t, 20*time.Second, "thirty pings", func() error {
		v, err := p.meshPeer(o)
		if err == nil && v.Received < before.Received+bytes {
			err = fmt.Errorf("%d bytes received", v.Received-before.Received)
		}
		return err
	})
}

// startPings pings o from p every 100 ms. stop returns the pings sent before the last answered one,
// the answered pings, and the longest time without an answer.
func (p *proc) startPings(o *proc) (stop func() (sent, answered int, longest time.Duration)) {
	p.t.Helper()
	ctx, cancel := context.WithCancel(p.t.Context())
	var out lockedBuffer
	cmd := p.ns.Command(ctx, "ping", "-n", "-D", "-i", "0.1", "-W", "1", o.mesh6().String())
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	began := time.Now()
	return func() (sent, answered int, longest time.Duration) {
		ended := time.Now()
		cancel()
		_ = cmd.Wait() // it was killed
		last := float64(began.UnixNano()) / 1e9
		for _, m := range pingLine.FindAllStringSubmatch(out.String(), -1) {
			at, err := strconv.ParseFloat(m[1], 64)
			seq, err2 := strconv.Atoi(m[2])
			if err := errors.Join(err, err2); err != nil {
				p.t.Fatal(err)
			}
			longest = max(longest, time.Duration((at-last)*float64(time.Second)))
			last, sent = at, max(sent, seq)
			answered++
		}
		return sent, answered, max(longest, ended.Sub(time.Unix(0, int64(last*1e9))))
	}
}

var pingLine = regexp.MustCompile(`(?m)^\[([0-9.]+)\] .*icmp_seq=(\d+)`)

// Two nodes punch through port-preserving NATs. They fall back to the relay while UDP is cut, and
// return without loss.
func TestNodesPunchThroughNATs(t *testing.T) { // not parallel, because it times the fallback
	testtier.NeedSlow(t)
	in := newInternet(t, "")
	testwait.UntilNil(t, 30*time.Second, "a ping over the mesh", func() error { return in.a.ping(in.b.mesh6()) })
	t.Logf("join to first ping: %s", time.Since(in.joined).Round(time.Millisecond))
	v := in.a.waitForPath(in.b, 30*time.Second, api.PathPunched)
	t.Logf("punched after %s: %s, latency %.2f ms", time.Since(in.joined).Round(time.Millisecond), v.Endpoint, v.Latency*1000)
	in.b.waitForPath(in.a, 10*time.Second, api.PathPunched)
	if !strings.HasPrefix(v.Endpoint, wanNet) || v.Handshake == nil || v.Received == 0 || v.Sent == 0 {
		t.Errorf("status says %+v", v)
	}
	testwait.UntilNil(t, 10*time.Second, "a ping to the public node", func() error { return in.a.ping(in.public.mesh6()) })
	in.a.waitForPath(in.public, 10*time.Second, api.PathDirect)

	// A busy host adds delays, so one attempt within the limits is enough.
	for try := 1; ; try++ {
		longest, lost := in.cutUDP(t)
		if longest <= 7*time.Second && lost == 0 {
			break
		}
		if try == 3 {
			t.Fatalf("no answer for %s after UDP was cut, %d pings lost when UDP returned; want at most 7 s and none", longest, lost)
		}
	}
}

// cutUDP blocks UDP between a and b until they fall back, and unblocks it until they return. It
// returns the longest time without an answer, and the pings lost during the return.
func (in *internet) cutUDP(t *testing.T) (longest time.Duration, lost int) {
	t.Helper()
	stop := in.a.startPings(in.b)
	in.a.waitForPings(in.b)
	in.natA.Run("nft", "insert rule ip filter forward meta l4proto udp drop")
	in.a.waitForPath(in.b, 20*time.Second, api.PathRelayed)
	in.b.waitForPath(in.a, 20*time.Second, api.PathRelayed)
	in.a.waitForPings(in.b)
	sent, answered, longest := stop()
	t.Logf("UDP cut: of %d pings %d lost, %s without an answer", sent, sent-answered, longest.Round(time.Millisecond))

	stop = in.a.startPings(in.b)
	in.natA.Run("nft", "flush chain ip filter forward")
	in.natA.Run("nft", "add rule ip filter forward iifname wan0 ct state new drop")
	in.a.waitForPath(in.b, 40*time.Second, api.PathPunched)
	in.b.waitForPath(in.a, 40*time.Second, api.PathPunched)
	in.a.waitForPings(in.b)
	sent, answered, _ = stop()
	t.Logf("UDP restored: of %d pings %d lost", sent, sent-answered)
	return longest, sent - answered
}

func TestNodesBehindSymmetricNATsAreRelayed(t *testing.T) {
	t.Parallel()
	in := newInternet(t, "fully-random")
	testwait.UntilNil(t, 30*time.Second, "a ping over the mesh", func() error { return in.a.ping(in.b.mesh6()) })
	t.Logf("join to first ping: %s", time.Since(in.joined).Round(time.Millisecond))
	in.a.waitForPath(in.b, 10*time.Second, api.PathRelayed)
	stop := in.a.startPings(in.b)
	testwait.UntilNil(t, 10*time.Second, "a ping to the public node", func() error { return in.a.ping(in.public.mesh6()) })
	in.a.waitForPath(in.public, 10*time.Second, api.PathDirect)
	in.a.waitForPings(in.b)
	sent, answered, _ := stop()
	t.Logf("relayed: of %d pings %d lost", sent, sent-answered)
	if sent > answered {
		t.Errorf("%d of %d pings lost over the relay", sent-answered, sent)
	}
	in.a.waitForPath(in.b, 0, api.PathRelayed)
}
