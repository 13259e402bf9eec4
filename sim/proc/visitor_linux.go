package proc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

// A visitor adds a row every visitEvery. It gives each address of the site visitLimit to answer.
const (
	visitEvery     = 200 * time.Millisecond
	visitLimit     = 3 * time.Second
	visitorAddress = "44.128.0.254"
)

// visitor uses a site from outside the swarm. Visit N adds the row N; see docs/reference/scenarios.md.
type visitor struct {
	http      *http.Client
	host      string
	addresses []netip.Addr
	end       context.CancelFunc
	ended     chan struct{}

	mu     sync.Mutex
	visits []visit
}

func startVisitor(namespace, host string, addresses []netip.Addr) *visitor {
	dial := func(ctx context.Context, network, address string) (c net.Conn, err error) {
		err = runInNamespace(namespace, func() (err error) {
			c, err = (&net.Dialer{Timeout: visitLimit}).DialContext(ctx, network, address)
			return err
		})
		return c, err
	}
	ctx, end := context.WithCancel(context.Background())
	v := &visitor{
		http: &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}},
		host: host, addresses: addresses, end: end, ended: make(chan struct{}),
	}
	go func() {
		defer close(v.ended)
		for row := 0; wakeup.Sleep(ctx, visitEvery); row++ {
			began := time.Now()
			_, err := v.request(context.WithoutCancel(ctx), http.MethodPost, row, visitLimit)
			v.mu.Lock()
			v.visits = append(v.visits, visit{began, time.Now(), err})
			v.mu.Unlock()
		}
	}()
	return v
}

// request tries the addresses in turn, and starts with another one for each row, as DNS would have it.
func (v *visitor) request(ctx context.Context, method string, row int, limit time.Duration) (body []byte, all error) {
	for k := range v.addresses {
		body, err := v.requestAt(ctx, v.addresses[(row+k)%len(v.addresses)], method, row, limit)
		if err == nil {
			return body, nil
		}
		all = errors.Join(all, err)
	}
	return nil, all
}

func (v *visitor) requestAt(ctx context.Context, address netip.Addr, method string, row int, limit time.Duration) (body []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("http://%s/rows/%d", address, row), nil)
	if err != nil {
		return nil, err
	}
	req.Host = v.host
	resp, err := v.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, resp.Body.Close()) }()
	if body, err = io.ReadAll(io.LimitReader(resp.Body, maxAnswer)); err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %.100q", address, resp.Status, body)
	}
	return body, err
}

// readRows returns a 1 for each of the first count rows that the site has, and a 0 for the others.
func (v *visitor) readRows(ctx context.Context, count int) ([]byte, error) {
	rows, err := v.request(ctx, http.MethodGet, count, callLimit)
	if err == nil && len(rows) != count {
		err = fmt.Errorf("the site has answered for %d rows with %d bytes: %.100q", count, len(rows), rows)
	}
	return rows, err
}

// isServed reports whether the last visit has succeeded, and the next is not overdue.
func (v *visitor) isServed() bool { return v.lastFailure() == "" }

func (v *visitor) lastFailure() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	switch n := len(v.visits); {
	case n > 0 && v.visits[n-1].err != nil:
		return v.visits[n-1].err.Error()
	case n == 0 || time.Since(v.visits[n-1].ended) > time.Duration(len(v.addresses))*visitLimit:
		return "no answer yet"
	}
	return ""
}

// stop lets the present visit end, and returns all visits.
func (v *visitor) stop() []visit {
	v.end()
	<-v.ended
	return slices.Clone(v.visits)
}
