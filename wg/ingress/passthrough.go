package ingress

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/tlshello"
)

// The replicas of a [Service.PassThrough] site, called guests here, end TLS themselves.

func (g *Ingress) guestService(name string) *service {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.guests[name]
}

func (g *Ingress) hasGuests() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.guests) > 0
}

// sortTLSClients passes the connections for guests through, and gives all others to own. It accepts until ctx
// ends. Connections continue until base ends.
func (g *Ingress) sortTLSClients(ctx, base context.Context, own *sitelink.Queue) {
	var serving sync.WaitGroup
	defer serving.Wait()
	defer own.Close()
	l := g.limiter.limitListener(g.cfg.HTTPS, kindHTTP, g.stats)
	context.AfterFunc(ctx, func() { _ = l.Close() }) // ends acceptAll
	acceptAll(base, l, &serving, func(c net.Conn) {
		defer panics.Contain(panics.Stream, func(error) { c.Close() })
		if !g.hasGuests() {
			own.Push(c)
			return
		}
		stop := context.AfterFunc(ctx, func() { _ = c.Close() })
		hello, err := peekHello(c, g.cfg.Limits.Header)
		switch isOpen := stop(); {
		case err != nil || !isOpen:
			_ = c.Close() // the client is slow or gone
		case g.guestService(hello.name) == nil:
			own.Push(&replayedConn{c, io.MultiReader(bytes.NewReader(hello.raw), c)})
		default:
			g.passThrough(base, c, hello)
		}
	})
}

// clientHello is the start of a client's connection. Its name is "" unless that is TLS with a server name.
type clientHello struct {
	raw         []byte
	name        string
	isChallenge bool
}

// peekHello sends nothing. It fails only if the connection does.
func peekHello(c net.Conn, limit time.Duration) (h clientHello, err error) {
	if err := c.SetReadDeadline(time.Now().Add(limit)); err != nil {
		return h, err
	}
	var seen bytes.Buffer
	name, protocols, err := tlshello.Read(io.TeeReader(c, &seen))
	if failure, ok := errors.AsType[net.Error](err); ok && failure.Timeout() {
		return h, err
	}
	h = clientHello{seen.Bytes(), sitelink.SiteName(name), slices.Equal(protocols, []string{sitelink.ChallengeProtocol})}
	return h, c.SetReadDeadline(time.Time{})
}

// replayedConn reads from another source than its connection.
type replayedConn struct {
	net.Conn
	source io.Reader
}

func (c *replayedConn) Read(p []byte) (int, error) { return c.source.Read(p) }

func (g *Ingress) passThrough(base context.Context, client net.Conn, h clientHello) {
	defer client.Close()
	visit := sitelink.Hello{Kind: sitelink.KindVisit, Name: h.name, Client: client.RemoteAddr().String()}
	dial := func(s *service) (net.Conn, func(), error) { return s.dialGuest(base, h.name, client.RemoteAddr()) }
	if h.isChallenge {
		var asker *backend
		if asker, visit.Order = g.findOrderingGuest(base, h.name); asker == nil {
			return
		}
		dial = func(*service) (net.Conn, func(), error) {
			return (&service{backends: []*backend{asker}}).dialAnyReplica(base)
		}
	}
	g.forwardConn(base, client, func() *service { return g.guestService(h.name) }, dial, func(replica net.Conn) error {
		visit.Chain = g.certificateOf(base, replica.(*backendConn).backend, h.name)
		var start bytes.Buffer
		if err := errors.Join(sitelink.WriteMessage(&start, visit), replica.SetWriteDeadline(time.Now().Add(g.cfg.Limits.Stall))); err != nil {
			return err
		}
		_, err := replica.Write(append(start.Bytes(), h.raw...))
		return err
	})
}

// dialGuest prefers the replicas that have a certificate. For a sticky site the client's address selects
// the replica, because the ingress sees no cookie.
func (s *service) dialGuest(ctx context.Context, name string, client net.Addr) (net.Conn, func(), error) {
	uncertified := map[*backend]bool{}
	for _, b := range s.backends {
		if known := b.knownGuest(name); known != nil && known.chain == nil {
			uncertified[b] = true
		}
	}
	var tag string
	var highest [sha256.Size]byte
	for t, b := range s.tags { // any order: the highest hash wins
		if sum := sha256.Sum256([]byte(clientOf(client).String() + " " + t)); s.sticky && !uncertified[b] && bytes.Compare(sum[:], highest[:]) > 0 {
			tag, highest = t, sum
		}
	}
	mayFallBack := len(uncertified) > 0
	c, release, err := s.dialReplica(ctx, uncertified, tag)
	if err != nil && mayFallBack {
		return s.dialAnyReplica(ctx)
	}
	return c, release, err
}

// refuseGuestRequest answers a request for a guest's site that the ingress has been able to read.
func (g *Ingress) refuseGuestRequest(w http.ResponseWriter, r *http.Request, name string) {
	switch _, port := hostPort(g.cfg.HTTPS); {
	case r.TLS != nil:
		http.Error(w, "this site needs a connection of its own", http.StatusMisdirectedRequest)
	case g.cfg.HTTPS == nil:
		http.Error(w, "this site is confidential and needs HTTPS, which this ingress does not offer", http.StatusNotFound)
	default:
		if port != 443 {
			name = net.JoinHostPort(name, strconv.Itoa(port))
		}
		redirectTo(w, r, "https", name)
	}
}
