package console

import (
	"net/http"
	"strings"

	"github.com/gorilla/websocket"

	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
)

// access says what a request must present. The zero value refuses everybody.
type access int

const (
	anybody  access = iota + 1 // the page's own files, which are the same for all users
	linkCode                   // the code of an unused link
	reads                      // a token
	changes                    // a token, on a console that is not read-only
)

// endpoint is one row of the route table.
type endpoint struct {
	method string
	access access
	serve  func(http.ResponseWriter, *http.Request, *session)
}

// routeTable returns everything that the console serves. Only checkAccess reads the table.
func (c *Console) routeTable() map[string]endpoint {
	table := map[string]endpoint{
		"/session/open":      {http.MethodPost, linkCode, c.describeSession},
		"/session/check":     {http.MethodPost, reads, c.describeSession},
		"/session/active":    {http.MethodPost, reads, c.markActive},
		"/session/abandoned": {http.MethodGet, reads, c.followAbandoned},
		"/session/resume":    {http.MethodGet, reads, c.resumeAction},
		"/session/lock":      {http.MethodPost, reads, c.lockSession},
	}
	for _, path := range c.files.Paths() {
		table[path] = endpoint{http.MethodGet, anybody, func(w http.ResponseWriter, r *http.Request, _ *session) { c.files.ServeHTTP(w, r) }}
	}
	for _, r := range c.cfg.Routes {
		e := endpoint{http.MethodGet, reads, c.serveSocket(r)}
		if r.Kind == route.KindRead {
			e.method, e.serve = http.MethodPost, c.serveRead(r)
		}
		if r.Shared {
			e.serve = c.serveShared(c.shared[r.Name])
		}
		if r.Kind.Changes() {
			e.access = changes
		}
		table["/api/"+r.Name] = e
	}
	return table
}

// checkAccess is the only handler of the server.
func (c *Console) checkAccess(w http.ResponseWriter, r *http.Request) {
	c.setSecurityHeaders(w.Header())
	e, exists := c.table[r.URL.Path]
	switch {
	case r.Host != c.host: // another name that resolves to this machine
		http.Error(w, "use the address that form ui has printed; a tunnel needs the same port at both ends", http.StatusMisdirectedRequest)
		return
	case !exists:
		http.Error(w, "the console has no such page", http.StatusNotFound)
		return
	case !c.isFromOwnPage(r, e):
		http.Error(w, "the console answers only its own page", http.StatusForbidden)
		return
	case r.Method != e.method:
		http.Error(w, "this address needs the method "+e.method, http.StatusMethodNotAllowed)
		return
	case e.access == anybody:
		e.serve(w, r, nil)
		return
	}
	token := secretOf(r)
	if e.access == linkCode {
		if token, exists = c.sessions.spendCode(token); exists {
			w.Header().Set(tokenHeader, token)
		}
	}
	switch s := c.sessions.find(token); {
	case s == nil:
		http.Error(w, "this needs a new link; press Enter in the terminal in which form ui runs", http.StatusUnauthorized)
	case e.access == linkCode, e.access == reads, e.access == changes && !c.cfg.ReadOnly:
		e.serve(w, r, s)
	default:
		http.Error(w, "this console is read-only", http.StatusForbidden)
	}
}

// isFromOwnPage reports whether the console's page has made a request, or the user is opening that
// page. Browsers set both headers themselves, and no script can change them.
func (c *Console) isFromOwnPage(r *http.Request, e endpoint) bool {
	origin := r.Header.Get("Origin")
	if e.access != anybody || origin != "" {
		return origin == "http://"+c.host
	}
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "none", "same-origin":
		return true
	}
	return r.URL.Path == "/" && r.Header.Get("Sec-Fetch-Dest") == "document" // a click on the link, as in a web terminal
}

const (
	tokenHeader = "Formation-Token"
	// A WebSocket cannot send headers, so the page offers the token as a second subprotocol.
	subprotocol = "formation"
)

// secretOf returns the code or the token of a request. Neither is ever in a URL or a cookie.
func secretOf(r *http.Request) string {
	if offered := websocket.Subprotocols(r); len(offered) == 2 && offered[0] == subprotocol {
		return offered[1]
	}
	secret, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return secret
}

func (c *Console) setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", strings.Join([]string{
		"default-src 'none'", "script-src 'self' '" + c.files.ImportMapHash() + "'", "style-src 'self'", "img-src 'self'",
		"connect-src 'self'", "base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'", "require-trusted-types-for 'script'", "trusted-types 'none'",
	}, "; "))
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers may send the Origin "null"
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY")
	h.Set("Cache-Control", "no-store")
}
