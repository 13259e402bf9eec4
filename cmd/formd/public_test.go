package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// webServer publishes a ticket on loopback.
type webServer struct {
	*httptest.Server
	ticket atomic.Value
	trust  string // a variable that makes formd trust the server
}

func newWebServer(t *testing.T, ticket string) *webServer {
	s := &webServer{}
	s.ticket.Store(ticket)
	s.Server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { wellknown.Serve(w, s.ticket.Load().(string)) }))
	t.Cleanup(s.Close)
	file := filepath.Join(t.TempDir(), "web.pem")
	nodetest.WriteFile(t, file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600)
	s.trust = "SSL_CERT_FILE=" + file
	return s
}

func (s *webServer) newcomer(t *testing.T) *proc {
	p := newProc(t, "--join", s.Listener.Addr().String())
	p.env = []string{s.trust}
	return p
}

func (p *proc) waitForStderr(text string) {
	p.t.Helper()
	testwait.UntilNil(p.t, 30*time.Second, "a message", func() error {
		if !strings.Contains(p.stderr.String(), text) {
			return fmt.Errorf("stderr lacks %q", text)
		}
		return nil
	})
}

// A newcomer joins by an address, operates its node, reaches its budget and leaves.
func TestANewcomerOffersAMachine(t *testing.T) {
	t.Parallel()
	ctx, founder := t.Context(), newProc(t).start()
	web := newWebServer(t, founder.createInvite(api.InviteRequest{Public: true}).Ticket)
	p := web.newcomer(t).start()
	p.waitForStderr("network=public")
	founder.waitForNodes(30*time.Second, 2)
	network := p.describe().Network
	if !network.Public || network.ID != founder.describe().Network.ID {
		t.Fatalf("the newcomer is in %+v", network)
	}
	if next := nodetest.ParseTicket(t, founder.createInvite(api.InviteRequest{Public: true}).Ticket); strings.Contains(fmt.Sprint(next.Bootstrap), p.key.String()) {
		t.Errorf("a ticket leads newcomers to a stranger: %v", next.Bootstrap)
	}

	web.ticket.Store(ticketOfNewNetwork(t, stmt.RoleNode, time.Hour))
	p.terminate()
	if self := p.start().describe(); self.Network != network || !strings.Contains(fmt.Sprint(self.Warnings), "another network") {
		t.Fatalf("after the address has changed its network: %+v", self)
	}
	web.Close()
	p.terminate()
	if self := p.start().describe(); self.Network != network || self.Alone != "" {
		t.Fatalf("without the web server: %+v", self)
	}

	owner := nodetest.NewKey(t)
	author := nodetest.NewAuthor(t, owner, network.NetworkID())
	submit := func(raws [][]byte, err error) error {
		if err == nil {
			_, err = p.local.Submit(ctx, raws)
		}
		return err
	}
	if err := submit(author.SetDevice(crdt.Device{Key: p.key, Node: true})); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 30*time.Second, "the node names its operator", func() error {
		if got := p.describe().Node.Operators; !slices.Equal(got, []stmt.Key{stmt.KeyOf(owner)}) {
			return fmt.Errorf("it names %v", got)
		}
		return nil
	})

	var refused [][]byte
	for refused == nil {
		_, raws, err := author.Create(appspec.Spec{Name: "big", Env: map[string]string{"A": strings.Repeat("a", 4000)}, Phase: appspec.PhaseStopped})
		if err != nil {
			t.Fatal(err)
		}
		if err := submit(raws, nil); err != nil {
			refused = raws
			if !strings.Contains(hintFor(err), "--max-state 512K") {
				t.Fatalf("%v; %s", err, hintFor(err))
			}
		}
	}
	budget := uint64(512 << 10)
	testwait.UntilNil(t, 30*time.Second, "a larger budget", func() error {
		_, err := founder.local.AdmitMember(ctx, stmt.KeyOf(owner), api.AdmitRequest{Budget: &budget})
		return errors.Join(err, submit(refused, nil))
	})

	if _, err := p.local.Forget(ctx, p.key, api.ForgetRequest{Leave: true}); err != nil {
		t.Fatal(err)
	}
	founder.waitForNodes(30*time.Second, 1)
}

func TestANewcomerLearnsWhyItCannotJoin(t *testing.T) {
	t.Parallel()
	ctx, founder := t.Context(), newProc(t).start()
	first := founder.createInvite(api.InviteRequest{Public: true, Limit: 1}).Ticket
	web := newWebServer(t, first)
	early := web.newcomer(t).start()
	founder.waitForNodes(30*time.Second, 2)

	late := web.newcomer(t)
	late.env = nil
	late.startFails(api.ExitUnreachable, "SSL_CERT_FILE")
	late.env = []string{web.trust, "FORMATION_SIM_CLOCK=1000h"}
	late.startFails(api.ExitNotAllowed, "expired at", "clock is wrong")
	late.env = []string{web.trust}
	late.launch()
	late.waitForStderr("which is the limit; " + identity.RenewPublicHint)
	if alone := late.describe().Alone; !strings.Contains(alone, "which is the limit") {
		t.Errorf("the status says %q", alone)
	}
	if checks, err := founder.local.Doctor(ctx); err != nil || !strings.Contains(fmt.Sprint(checks), "it is used up") {
		t.Errorf("the founder's doctor says %v, %v", checks, err)
	}
	body, _ := rootkey.BodyOf(nodetest.ParseTicket(t, first).Invite)
	if _, err := founder.local.RevokeInvite(ctx, body.Invite, true); err != nil {
		t.Fatal(err)
	}
	early.waitForStderr("revoked together with its members")

	web.ticket.Store(founder.createInvite(api.InviteRequest{Public: true}).Ticket)
	for _, p := range []*proc{late, early} {
		p.terminate()
		p.start()
	}
	founder.waitForNodes(60*time.Second, 3)
}

func TestAnIngressServesThePublicTicket(t *testing.T) {
	t.Parallel()
	secure := fmt.Sprintf("127.0.0.1:%d", freePublicPort(t))
	p := newProc(t, "--ingress", "--ingress-http", "off", "--ingress-https", secure, "--ingress-acme", "internal", "--ingress-domain", "example.org").start()
	p.createInvite(api.InviteRequest{Public: true})
	want := p.createInvite(api.InviteRequest{Public: true})
	check := func() error {
		authority, err := os.ReadFile(filepath.Join(p.dir, "data", "ingress", "ca.crt"))
		if err != nil {
			return err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(authority)
		got, err := wellknown.Fetch(t.Context(), &http.Client{Transport: &http.Transport{
			TLSClientConfig: &tls.Config{RootCAs: roots},
			DialContext:     func(context.Context, string, string) (net.Conn, error) { return net.Dial("tcp", secure) },
		}}, wellknown.Address(want.ServedAt[0]))
		if err == nil && got.String() != want.Ticket {
			err = errors.New("another ticket")
		}
		return err
	}
	testwait.UntilNil(t, 30*time.Second, "the ticket", check)
	p.terminate()
	p.start()
	testwait.UntilNil(t, 30*time.Second, "the ticket after a restart", check)
}

func TestANodeThatIsAloneSaysWhy(t *testing.T) {
	t.Parallel()
	first := newProc(t, "--network", "one").start()
	first.waitForStderr("start formd with --bootstrap")
	other := newProc(t, "--network", "two", "--bootstrap", first.addrs[0])
	closed := newProc(t, "--network", "one", "--bootstrap", fmt.Sprintf("/ip4/127.0.0.1/tcp/%d/p2p/%s", freePublicPort(t), first.key))
	other.launch()
	closed.launch()
	for p, want := range map[*proc]string{first: "knows no address", other: "is not in this network", closed: "nothing listens on that port"} {
		p.waitForStderr(want)
		if checks, err := p.local.Doctor(t.Context()); err != nil || !strings.Contains(fmt.Sprint(checks), want) || !strings.Contains(p.describe().Alone, want) {
			t.Errorf("doctor says %v (%v), and the status %q; want %q", checks, err, p.describe().Alone, want)
		}
	}
}

// A node that was there before the network became public runs a public member's app only if it asks to.
func TestPublicMembersUseOnlyNodesThatWelcomeThem(t *testing.T) {
	t.Parallel()
	ctx, founder := t.Context(), newProc(t, "--accept", "members").start()
	willing := newProc(t, "--join", founder.ticket(), "--accept", "public").start()
	founder.waitForNodes(30*time.Second, 2)
	ticket := nodetest.ParseTicket(t, founder.createInvite(api.InviteRequest{Public: true}).Ticket)
	c := newClient(t, ticket.Network())
	for _, p := range []*proc{founder, willing} {
		if _, err := p.local.Submit(ctx, [][]byte{nodetest.SignJoin(t, ticket, stmt.KeyOf(c.owner), stmt.RoleOwner, time.Now())}); err != nil {
			t.Fatal(err)
		}
	}
	pack := c.pack("").String()
	if err := c.to(founder).FetchPack(ctx, pack, api.FetchRequest{}, nil); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("the founder takes the pack: %v", err)
	}
	if err := c.to(willing).FetchPack(ctx, pack, api.FetchRequest{Pin: true}, nil); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a pack is pinned: %v", err)
	}
	id := shipExposed(t, c, willing, 2)
	testwait.UntilNil(t, 60*time.Second, "one replica, and the reason for the other", func() error {
		i, err := founder.local.Instance(ctx, id)
		if err != nil || len(i.Replicas) != 1 || i.Replicas[0].Node != willing.key || !i.Replicas[0].Ready {
			return fmt.Errorf("%+v, %v", i.Replicas, err)
		}
		if e, err := founder.local.Explain(ctx, id); err != nil || !strings.Contains(fmt.Sprint(e.Excluded), "does not accept") {
			return fmt.Errorf("%+v, %v", e, err)
		}
		return nil
	})
}
