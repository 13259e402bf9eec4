package ingress

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/sitelink"
)

// siteHost is what the sites of one host have in common.
type siteHost struct {
	paths []string // longest first; "" is the whole host
	hsts  bool
}

func indexHosts(sites map[string]Service) map[string]siteHost {
	hosts := map[string]siteHost{}
	for key, s := range sites {
		if s.PassThrough {
			continue
		}
		name, _, _ := strings.Cut(key, "/")
		h := hosts[name]
		h.paths, h.hsts = append(h.paths, key[len(name):]), h.hsts || s.HSTS
		hosts[name] = h
	}
	for _, h := range hosts {
		slices.SortFunc(h.paths, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	}
	return hosts
}

// findHost returns the host that serves a name: the name itself, or else its wildcard. It is "" if there is none.
func (g *Ingress) findHost(name string) (string, siteHost) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if h, ok := g.hosts[name]; ok {
		return name, h
	}
	wildcard := domain.WildcardOf(name)
	if h, ok := g.hosts[wildcard]; ok && g.guests[name] == nil {
		return wildcard, h
	}
	return "", siteHost{}
}

// matchPath returns the longest of the host's paths that p starts with, in whole segments.
func (h siteHost) matchPath(p string) (prefix string, ok bool) {
	for _, prefix := range h.paths {
		if rest, ok := strings.CutPrefix(p, prefix); ok && (prefix == "" || rest == "" || rest[0] == '/') {
			return prefix, true
		}
	}
	return "", false
}

// route is the site that a request is for.
type route struct {
	host, key string // key is that in Desired.Sites
	site      *service
	hsts      bool
}

var (
	errNoSite        = errors.New("no such site here")
	errAmbiguousPath = errors.New("the path is ambiguous: its dot segments or escaped slashes lead to another app")
)

// findRoute refuses a path that apps could read as that of another site of the host. An app could otherwise
// be reached outside its own path, and around the password of the other site.
func (g *Ingress) findRoute(r *http.Request) (route, error) {
	name := sitelink.SiteName(r.Host)
	served, h := g.findHost(name)
	prefix, ok := h.matchPath(r.URL.Path)
	if len(h.paths) > 0 && h.paths[0] != "" {
		for _, reading := range readingsOf(r.URL) {
			if other, found := h.matchPath(reading); other != prefix || found != ok {
				return route{}, errAmbiguousPath
			}
		}
	}
	site := g.siteService(served + prefix)
	if !ok || site == nil {
		return route{}, errNoSite
	}
	return route{host: name, key: served + prefix, site: site, hsts: h.hsts}, nil
}

// readingsOf returns the paths that web servers make of a URL. They differ in whether an escaped slash or a
// backslash separates segments, and whether a segment ends at a semicolon.
func readingsOf(u *url.URL) []string {
	var kept, cut []string
	for segment := range strings.SplitSeq(cmp.Or(u.RawPath, u.EscapedPath()), "/") {
		plain, _ := url.PathUnescape(segment) // the server has refused invalid escapes
		kept = append(kept, strings.ReplaceAll(plain, "/", "%2F"))
	}
	for segment := range strings.SplitSeq(strings.ReplaceAll(u.Path, `\`, "/"), "/") {
		name, _, _ := strings.Cut(segment, ";")
		cut = append(cut, name)
	}
	literal := strings.Join(kept, "/")
	return []string{literal, path.Clean(literal), path.Clean(u.Path), path.Clean(strings.Join(cut, "/"))}
}

func (g *Ingress) refuseRoute(w http.ResponseWriter, err error) {
	g.stats.countRefusal(refusedSite)
	status := http.StatusNotFound
	if errors.Is(err, errAmbiguousPath) {
		status = http.StatusBadRequest
	}
	http.Error(w, err.Error(), status)
}

// addHSTS leaves an app's own header as it is.
func (to route) addHSTS(h http.Header, r *http.Request) {
	const name, oneYear = "Strict-Transport-Security", "max-age=31536000"
	if to.hsts && VisitorOf(r).HTTPS && h.Get(name) == "" {
		h.Set(name, oneYear)
	}
}

// redirectRequest sends a client to another host or to HTTPS, and reports whether it did.
func (g *Ingress) redirectRequest(w http.ResponseWriter, r *http.Request, to route) bool {
	visitor, host := VisitorOf(r), cmp.Or(to.site.redirect, to.host)
	upgrade := to.site.preferHTTPS && mayUpgrade(r, visitor) && (g.hasCertificate(host) || g.guestService(host) != nil)
	if !upgrade && to.site.redirect == "" {
		return false
	}
	scheme, port := visitor.Scheme(), (&url.URL{Host: r.Host}).Port()
	if upgrade {
		// A client at port 80 of another listener has come through a router, which forwards port 443 too.
		_, plain := hostPort(g.cfg.HTTP)
		_, secure := hostPort(g.cfg.HTTPS)
		isForwarded := visitor.Proxied || port == "" && plain != 80
		scheme, port = "https", strconv.Itoa(secure)
		if isForwarded || secure == 443 {
			port = ""
		}
	}
	if served, _ := g.findHost(host); port != "" && to.site.redirect != "" && served == "" && g.guestService(host) == nil {
		port = "" // the host is elsewhere
	}
	if port != "" {
		host = net.JoinHostPort(host, port)
	}
	to.addHSTS(w.Header(), r)
	g.stats.countResponse(http.StatusPermanentRedirect, true)
	redirectTo(w, r, scheme, host)
	return true
}

// mayUpgrade reports whether a redirect to HTTPS would help. It would loop behind a CDN that speaks HTTP to the
// ingress, so even an untrusted X-Forwarded-Proto prevents it: a client that forges it only stays on HTTP.
func mayUpgrade(r *http.Request, v Visitor) bool {
	claimsHTTPS := !v.Proxied && strings.Contains(strings.ToLower(r.Header.Get("X-Forwarded-Proto")), "https")
	return !v.HTTPS && !claimsHTTPS && !strings.HasPrefix(r.URL.Path, challengePath)
}

func (g *Ingress) hasCertificate(host string) bool {
	return g.cfg.HTTPS != nil && g.cfg.Certificates != nil && (g.cfg.Certificates.findGiven(host) != nil || g.cfg.Certificates.validCertificate(host) != nil)
}

// redirectTo keeps the method, the path and the query.
func redirectTo(w http.ResponseWriter, r *http.Request, scheme, host string) {
	target := *r.URL
	target.Scheme, target.Host, target.User, target.Opaque = scheme, host, nil, ""
	http.Redirect(w, r, target.String(), http.StatusPermanentRedirect)
}
