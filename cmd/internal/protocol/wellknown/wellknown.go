// Package wellknown fetches and serves the published ticket of a public network.
//
// Guarantees: a ticket arrives only by HTTPS with a verified certificate, also after redirects. It is
// well formed, and names no operators for the node that joins with it.
//
// Not guaranteed: that the ticket is for the same network as last time. The caller must compare.
package wellknown

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Path is where a web server has the ticket, as text.
const Path = "/.well-known/formation"

// Timeout is how long Fetch waits at most.
const Timeout = 15 * time.Second

const maxRedirects = 5

// Address is the web server of a public network: a host in lower case, with a port unless that is 443.
type Address string

// ParseAddress reports whether text names a web server: HOST or HOST:PORT, optionally as an HTTPS URL.
// A single word is no address, so that a damaged ticket is never sent to a name server.
func ParseAddress(text string) (Address, bool) {
	text, isURL := strings.CutPrefix(strings.ToLower(strings.TrimSpace(text)), "https://")
	text = strings.TrimSuffix(strings.TrimSuffix(text, Path), "/")
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = text, "443"
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || port[0] == '0' {
		return "", false
	}
	if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1]
	}
	if ip, err := netip.ParseAddr(host); err != nil || ip.Zone() != "" {
		host = strings.TrimSuffix(host, ".")
		labels := strings.Split(host, ".")
		if len(host) > 253 || len(labels) == 1 && !isURL && host == strings.TrimSuffix(text, ".") && host != "localhost" ||
			stmt.HasTicketPrefix(host) && len(labels[0]) > 20 {
			return "", false
		}
		for _, label := range labels {
			if !stmt.IsLabel(label) {
				return "", false
			}
		}
	}
	address := net.JoinHostPort(host, port)
	if port != "443" || !strings.Contains(host, ".") {
		return Address(address), true
	}
	return Address(strings.TrimSuffix(net.JoinHostPort(host, port), ":443")), true
}

// URL returns where the ticket is.
func (a Address) URL() string { return "https://" + string(a) + Path }

// Error explains why there is no ticket at an address.
type Error struct {
	Text, Hint string
	// Unreachable means that no trusted server answered. Otherwise the server has no valid ticket.
	Unreachable bool
}

func (e *Error) Error() string { return e.Text }

// Fetch returns the ticket at a. Errors are *Error. client may be nil.
func Fetch(ctx context.Context, client *http.Client, a Address) (stmt.Ticket, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var c http.Client
	if client != nil {
		c = *client
	}
	c.CheckRedirect = func(r *http.Request, via []*http.Request) error {
		if r.URL.Scheme != "https" || len(via) > maxRedirects {
			return errors.New("the server redirects too often, or away from HTTPS")
		}
		return nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, a.URL(), nil)
	if err != nil {
		return stmt.Ticket{}, a.unreachable(err)
	}
	req.Close = true
	resp, err := c.Do(req)
	if err != nil {
		return stmt.Ticket{}, a.unreachable(err)
	}
	defer resp.Body.Close()
	const publish = "check the name; the network's founder publishes the ticket with: form member invite --public"
	if resp.StatusCode != http.StatusOK {
		text := fmt.Sprintf("%s has no ticket: the server answers %d %s", a.URL(), resp.StatusCode, http.StatusText(resp.StatusCode))
		return stmt.Ticket{}, &Error{Text: text, Hint: publish, Unreachable: resp.StatusCode >= http.StatusInternalServerError}
	}
	b, err := io.ReadAll(io.LimitReader(resp.Body, stmt.MaxTicket+1))
	if err != nil {
		return stmt.Ticket{}, a.unreachable(err)
	}
	t, err := stmt.ParseTicket(strings.TrimPrefix(string(b), "\ufeff"))
	if err != nil {
		why := strings.TrimPrefix(err.Error(), stmt.ErrTicket.Error()+": ")
		return stmt.Ticket{}, &Error{Text: fmt.Sprintf("%s is not a valid ticket: %s", a.URL(), why), Hint: publish}
	}
	t.Operators = nil // they could remove the node, and run apps on it that its operator refuses
	return t, nil
}

func (a Address) unreachable(err error) error {
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err
	}
	e := &Error{
		Text: fmt.Sprintf("cannot get the ticket from %s: %v", a.URL(), err), Hint: "check the name, and that this machine reaches that server", Unreachable: true,
	}
	invalid, _ := errors.AsType[x509.CertificateInvalidError](err)
	switch _, isTLS := errors.AsType[*tls.CertificateVerificationError](err); {
	case errors.Is(err, context.DeadlineExceeded):
		e.Text = fmt.Sprintf("cannot get the ticket from %s: the server does not answer in time", a.URL())
	case invalid.Cert != nil && invalid.Reason == x509.Expired:
		e.Hint = "if this machine's clock is wrong, set it: timedatectl set-ntp true; otherwise the server needs a new certificate"
	case isTLS:
		e.Hint = "the server needs a certificate for that name; to trust a private authority, set SSL_CERT_FILE to its certificate"
	}
	return e
}

// Serve answers a request for Path with ticket.
func Serve(w http.ResponseWriter, ticket string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-cache")
	fmt.Fprintln(w, ticket)
}
