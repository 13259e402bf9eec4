// Package accesslog defines the entries of a site's access log, and how a reader asks an ingress for them.
// An entry has no query string, cookie or credential. Its texts are short and printable ASCII.
package accesslog

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"
)

// Label is the node label of an ingress that keeps a log. Its value is Short or Full.
const Label = "formd.ingress.log"

// The ways in which an ingress keeps the addresses of clients.
const (
	Short = "short" // only their networks: /24 or /48
	Full  = "full"
)

// Entry is one request.
type Entry struct {
	// Time is when the response ended. On one node, each entry is later than the one before.
	Time      time.Time `json:"time"`
	Client    string    `json:"client"` // an address, or a network such as 203.0.113.0/24
	Scheme    string    `json:"scheme"`
	Host      string    `json:"host"`
	Method    string    `json:"method"`
	Path      string    `json:"path"`
	Protocol  string    `json:"protocol"`
	Status    int       `json:"status"` // 0: the client left before the response began
	Bytes     int64     `json:"bytes"`  // of the response's body
	Seconds   float64   `json:"seconds"`
	Broken    bool      `json:"broken,omitempty"`   // the response ended half-way
	Referrer  string    `json:"referrer,omitempty"` // only its scheme and host
	UserAgent string    `json:"user_agent,omitempty"`
	// Dropped counts earlier requests that the node had no room or time to record.
	Dropped int `json:"dropped,omitempty"`
}

// Describe returns the part of an entry that the request decides. form is Short or Full.
func Describe(r *http.Request, client netip.Addr, form string) Entry {
	e := Entry{Host: r.Host, Method: r.Method, Path: r.URL.EscapedPath(), Protocol: r.Proto, UserAgent: r.UserAgent()}
	switch {
	case !client.IsValid():
	case form == Full:
		e.Client = client.String()
	case client.Is4():
		e.Client = netip.PrefixFrom(client, 24).Masked().String()
	default:
		e.Client = netip.PrefixFrom(client, 48).Masked().String()
	}
	if from := r.Referer(); from != "" {
		if u, err := url.Parse(from); err == nil && u.Host != "" {
			e.Referrer = u.Scheme + "://" + u.Host
		}
	}
	return e
}

// Cleaned returns e with texts that are safe to show: short, printable, and without spaces or quotes
// that could pass for another field. A reader calls it too, because any node can be an ingress.
func (e Entry) Cleaned() Entry {
	e.Client, e.Scheme, e.Protocol = cleanText(e.Client, 48, false), cleanText(e.Scheme, 8, false), cleanText(e.Protocol, 12, false)
	e.Host, e.Method, e.Path = cleanText(e.Host, 260, false), cleanText(e.Method, 24, false), cleanText(e.Path, 512, false)
	e.Referrer, e.UserAgent = cleanText(e.Referrer, 128, false), cleanText(e.UserAgent, 256, true)
	return e
}

// cleanText writes unsafe bytes as %XX, and ends a longer text than limit with "...". The result is a
// copy, so it keeps no request in memory.
func cleanText(text string, limit int, withSpaces bool) string {
	var b strings.Builder
	b.Grow(min(len(text), limit))
	for i := 0; i < len(text) && b.Len() <= limit; i++ {
		if c := text[i]; c > ' ' && c < 0x7f && c != '"' && c != '\\' || c == ' ' && withSpaces {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	if b.Len() > limit {
		return b.String()[:limit-3] + "..."
	}
	return b.String()
}

// Site identifies an instance. Both fields become parts of file names, so they have only letters and digits.
type Site struct{ Owner, Instance string }

// PageSize is the most entries of a Page.
const PageSize = 1000

// MaxTail is the largest Query.Tail.
const MaxTail = 10_000

// Query selects the entries of one instance.
type Query struct {
	After time.Time // only later entries
	Tail  int       // start with this many of the latest; 0 means all
}

// Page has the first entries that a Query selects, oldest first.
type Page struct {
	Entries []Entry `json:"entries"`
	// More means that there are later entries. Ask for those after the last one, without Tail.
	More bool `json:"more"`
}
