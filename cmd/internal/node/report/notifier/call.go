package notifier

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"syscall"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
)

const (
	callTimeout    = 10 * time.Second
	connectTimeout = 7 * time.Second // shorter, so that its error shows that nothing was sent
)

// ErrNotAllowed means that the guests of a webhook's owner could not reach it from this node either.
var ErrNotAllowed = errors.New("the node's operator does not allow that")

// Call posts body to a webhook, or with nil only connects. check sees the address of each connection, so no name gets
// around it. Call follows no redirect, and uses no proxy.
func Call(ctx context.Context, h webhook.Hook, body []byte, check func(netip.AddrPort) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	dialer := &net.Dialer{Timeout: connectTimeout, Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		return check(netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
	}}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, h.URL(), bytes.NewReader(body))
	if err != nil {
		return withoutURL(err)
	}
	if body == nil {
		c, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(request.URL.Hostname(), cmp.Or(request.URL.Port(), request.URL.Scheme)))
		if err != nil {
			return err
		}
		return c.Close()
	}
	for name, value := range webhook.Headers {
		request.Header.Set(name, value)
	}
	client := http.Client{
		Transport:     &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true, MaxResponseHeaderBytes: 64 << 10},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	answer, err := client.Do(request)
	if err != nil {
		return withoutURL(err)
	}
	defer answer.Body.Close() // unread
	if answer.StatusCode/100 != 2 {
		return fmt.Errorf("it answers %d %s", answer.StatusCode, http.StatusText(answer.StatusCode))
	}
	return nil
}

func withoutURL(err error) error {
	if request, ok := errors.AsType[*url.Error](err); ok {
		return request.Err
	}
	return err
}
