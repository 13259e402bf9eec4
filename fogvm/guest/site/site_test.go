package site

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/store/run"
)

const siteName = "db.example.com"

// rig is a site between an ingress, which the test plays, and an app that names its client.
type rig struct {
	*custodytest.World
	site      *Site
	fromNodes *sitelink.Queue
	appIsDown atomic.Bool
	requests  atomic.Int32 // that have reached the app
}

func newSite(w *custodytest.World, c Config) *Site {
	guest := w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(guest)
	c.Guest = guest.Guest
	s, err := New(c)
	w.Must(err)
	return s
}

// inRig runs a test in virtual time.
func inRig(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{World: custodytest.New(t, run.ConfidentialOn), fromNodes: sitelink.NewQueue(&net.TCPAddr{})}
		toApp := sitelink.NewQueue(&net.TCPAddr{})
		app := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			r.requests.Add(1)
			fmt.Fprint(w, "client ", q.Header["X-Forwarded-For"])
		})}
		go func() { _ = app.Serve(toApp) }() // until Close
		defer app.Close()
		r.site = newSite(r.World, Config{DialApp: func(context.Context) (net.Conn, error) {
			if r.appIsDown.Load() {
				return nil, errors.New("a private error")
			}
			return r.dial(toApp), nil
		}})
		ended := make(chan error)
		go func() { ended <- r.site.Run(t.Context(), r.fromNodes) }()
		t.Cleanup(func() { r.Must(<-ended) })
		test(r)
	})
}

// dial returns a connection with a buffer in each direction, which TLS needs.
func (r *rig) dial(l *sitelink.Queue) net.Conn {
	client, near := net.Pipe()
	far, server := net.Pipe()
	for from, to := range map[net.Conn]net.Conn{near: far, far: near} {
		go func() {
			defer to.Close()
			_, _ = io.Copy(to, from) // until an end closes
		}()
	}
	context.AfterFunc(r.Context(), func() { client.Close(); server.Close() })
	l.Push(server)
	return client
}

func (r *rig) greet(h sitelink.Hello) net.Conn {
	c := r.dial(r.fromNodes)
	r.Must(sitelink.WriteMessage(c, h))
	return c
}

func (r *rig) visit(h sitelink.Hello, serverName string, protocols ...string) (*tls.Conn, error) {
	h.Kind = sitelink.KindVisit
	c := tls.Client(r.greet(h), &tls.Config{ServerName: serverName, NextProtos: protocols, InsecureSkipVerify: true}) // the tests compare the key
	return c, c.Handshake()
}

func (r *rig) get(client, host, path string) (status int, body string) {
	c, err := r.visit(sitelink.Hello{Name: siteName, Client: client}, siteName)
	r.Must(err)
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: %s\r\nX-Forwarded-For: forged\r\n\r\n", path, host)
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	r.Must(err)
	text, err := io.ReadAll(res.Body)
	r.Must(err)
	return res.StatusCode, string(text)
}

func (r *rig) status() (s sitelink.Status) {
	r.Must(sitelink.ReadMessage(r.greet(sitelink.Hello{Kind: sitelink.KindStatus, Name: siteName}), &s))
	return s
}

func TestOnlyAnUnlockedReleaseKeepsItsKey(t *testing.T) {
	for confidential, keeps := range map[string]bool{run.ConfidentialOn: true, run.ConfidentialLocked: false} {
		w := custodytest.New(t, confidential)
		if isSame := bytes.Equal(newSite(w, Config{}).keyBytes, newSite(w, Config{}).keyBytes); isSame != keeps {
			t.Errorf("%s: a guest with a new disk has the same key: %t", confidential, isSame)
		}
	}
	if _, err := New(Config{Guest: custody.NewGuest(custody.GuestConfig{})}); err == nil {
		t.Error("a guest without the instance's key has a site")
	}
}

func TestAnIngressCannotSwapTheKeyOfASite(t *testing.T) {
	inRig(t, func(r *rig) {
		shown := func(offered sitelink.Chain) []byte {
			c, err := r.visit(sitelink.Hello{Name: siteName, Chain: offered}, siteName)
			r.Must(err)
			leaf := c.ConnectionState().PeerCertificates[0]
			if !bytes.Equal(leaf.RawSubjectPublicKeyInfo, r.status().Key) {
				r.Error("the visitor sees another key than the guest's")
			}
			return leaf.Raw
		}
		foreign, err1 := newSite(custodytest.New(t, run.ConfidentialLocked), Config{}).signOwnCertificate(siteName)
		fitting, err2 := r.site.signOwnCertificate("db.example.org") // stands for an authority's
		r.Must(errors.Join(err1, err2))
		if !bytes.Equal(shown(fitting), fitting[0]) {
			r.Error("the guest does not show a certificate for its own key")
		}
		if own := shown(nil); bytes.Equal(own, fitting[0]) || !bytes.Equal(shown(foreign), own) || !bytes.Equal(shown(sitelink.Chain{[]byte("no DER")}), own) {
			r.Error("without a fitting certificate, want the same self-signed one each time")
		}
	})
}

func TestOnlyRequestsForItsOwnSiteReachTheApp(t *testing.T) {
	inRig(t, func(r *rig) {
		stranger := "db." + names.Label(custodytest.Key("stranger")) + ".example.com"
		for told, asked := range map[string]string{"web.example.com": "web.example.com", stranger: stranger, siteName: "db.example.org"} {
			if _, err := r.visit(sitelink.Hello{Name: told}, asked); err == nil {
				r.Errorf("a handshake for %s, which the ingress calls %s", asked, told)
			}
		}
		if status, _ := r.get("", "db.example.org", "/"); status != http.StatusMisdirectedRequest || r.requests.Load() > 0 {
			r.Errorf("another Host gets the status %d", status)
		}
		for client, want := range map[string]string{"192.0.2.7:1": "client [192.0.2.7]", "[fe80::1%any text]:1": "client [fe80::1]", "no address": "client []"} {
			if status, body := r.get(client, "DB.example.com:443", "/"); status != http.StatusOK || body != want {
				r.Errorf("a visit from %s: %d, %q", client, status, body)
			}
		}
	})
}

func TestAGuestServesTheDomainsThatItsOwnerHasSigned(t *testing.T) {
	inRig(t, func(r *rig) {
		for _, domains := range [][]string{nil, {"shop.test"}, {"other.test"}} {
			r.Change(func(s *appspec.Spec) { s.Domains = domains })
			r.site.cfg.Guest.Handle(custody.Call{News: r.News()})
			if _, err := r.visit(sitelink.Hello{Name: "shop.test"}, "shop.test"); (err == nil) != slices.Contains(domains, "shop.test") {
				r.Errorf("with the domains %q, the handshake gives %v", domains, err)
			}
		}
	})
}

func TestVisitorsDoNotLearnWhyTheAppIsDown(t *testing.T) {
	inRig(t, func(r *rig) {
		r.appIsDown.Store(true)
		if status, body := r.get("", siteName, "/"); status != http.StatusBadGateway || strings.Contains(body, "private") {
			r.Errorf("%d, %q", status, body)
		}
	})
}

func TestTheAppNeverAnswersForTheChain(t *testing.T) {
	inRig(t, func(r *rig) {
		for _, isPublic := range []bool{false, true, false} {
			r.Change(func(s *appspec.Spec) { s.PublicChain = isPublic })
			r.site.cfg.Guest.Handle(custody.Call{News: r.News()})
			status, body := r.get("", siteName, chainfile.Path)
			if want := map[bool]int{true: http.StatusOK, false: http.StatusNotFound}[isPublic]; status != want || strings.Contains(body, string(r.status().Key)) != isPublic {
				r.Errorf("published: %t; the status is %d, with %d bytes", isPublic, status, len(body))
			}
		}
		if r.requests.Load() > 0 {
			r.Error("the app was asked")
		}
	})
}

func TestASilentIngressIsDropped(t *testing.T) {
	inRig(t, func(r *rig) {
		for _, connect := range []func() net.Conn{
			func() net.Conn { return r.dial(r.fromNodes) },
			func() net.Conn { return r.greet(sitelink.Hello{Kind: sitelink.KindVisit, Name: siteName}) },
		} {
			start := time.Now()
			if _, err := io.ReadAll(connect()); err != nil || time.Since(start) != headerTimeout {
				r.Errorf("after %s: %v", time.Since(start), err)
			}
		}
	})
}

func TestAnOrderGoesThroughItsIngressAndEndsWithIt(t *testing.T) {
	inRig(t, func(r *rig) {
		const directory = "https://authority.invalid/directory"
		order := func() net.Conn {
			c := r.greet(sitelink.Hello{Kind: sitelink.KindOrder, Name: siteName, Directory: directory})
			var step sitelink.Step
			r.Must(sitelink.ReadMessage(c, &step))
			if step.Request == nil || step.Request.URL != directory || !r.status().Ordering {
				r.Fatalf("the first step is %+v", step)
			}
			return c
		}
		c := order()
		if _, err := r.visit(sitelink.Hello{Name: siteName}, siteName, sitelink.ChallengeProtocol); err == nil {
			r.Error("the guest answers a challenge that it has not got")
		}
		var last sitelink.Step
		r.Must(sitelink.WriteMessage(c, sitelink.Response{Status: http.StatusServiceUnavailable}))
		r.Must(sitelink.ReadMessage(c, &last))
		if last.Error == "" || last.Chain != nil || r.status().Ordering {
			r.Errorf("after the authority's failure: %+v", last)
		}
		start := time.Now()
		if _, err := io.ReadAll(order()); err != nil || time.Since(start) != orderTimeout || r.status().Ordering {
			r.Errorf("an order without an answer ends after %s: %v", time.Since(start), err)
		}
	})
}

func TestInventedNamesTakeBoundedMemory(t *testing.T) {
	s := newSite(custodytest.New(t, run.ConfidentialOn), Config{})
	for i := range maxNames + 1 {
		if _, err := s.signOwnCertificate(fmt.Sprintf("db.%d.example", i)); err != nil || len(s.selfSigned) > maxNames {
			t.Fatalf("%d certificates: %v", len(s.selfSigned), err)
		}
	}
}
