package site

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/sitelink"
)

const (
	orderTimeout = 3 * time.Minute
	maxRetries   = 5
)

// order is an ACME order that an ingress has asked for.
type order struct {
	id, name string
	answer   atomic.Pointer[tls.Certificate] // to its challenge
}

func (s *Site) statusOf(name string) sitelink.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	return sitelink.Status{Key: s.keyBytes, Chain: s.ordered[name], Ordering: slices.ContainsFunc(s.orders, func(o *order) bool { return o.name == name })}
}

// answerChallenge uses the order that the ingress names. An ingress without one of its own names none.
func (s *Site) answerChallenge(h sitelink.Hello) (*tls.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range slices.Backward(s.orders) {
		if answer := o.answer.Load(); answer != nil && o.name == h.Name && (h.Order == "" || h.Order == o.id) {
			return answer, nil
		}
	}
	return nil, errors.New("no challenge is pending")
}

func (s *Site) serveOrder(ctx context.Context, c net.Conn, h sitelink.Hello) {
	if c.SetDeadline(time.Now().Add(orderTimeout)) != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	var last sitelink.Step
	var err error
	if last.Chain, err = s.trackOrder(ctx, c, h); err != nil {
		last.Error = err.Error()
	}
	_ = sitelink.WriteMessage(c, last) // an ingress that has left finds the certificate in the status
}

func (s *Site) trackOrder(ctx context.Context, c net.Conn, h sitelink.Hello) (chain sitelink.Chain, err error) {
	o := &order{id: h.Order, name: h.Name}
	s.mu.Lock()
	s.orders = append(s.orders, o)
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.orders = slices.DeleteFunc(s.orders, func(other *order) bool { return other == o })
		if err == nil {
			rememberChain(s.ordered, o.name, chain)
		}
	}()
	account, err := s.replica.Key.Account()
	if err != nil {
		return nil, err
	}
	client := &acme.Client{Key: account, DirectoryURL: h.Directory, HTTPClient: &http.Client{Transport: &relay{conn: c}}, RetryBackoff: retryBadNonce}
	return s.obtainCertificate(ctx, client, o)
}

// retryBadNonce leaves all other retries to the ingress, which counts them.
func retryBadNonce(attempt int, _ *http.Request, res *http.Response) time.Duration {
	if attempt > maxRetries || res == nil || res.StatusCode != http.StatusBadRequest {
		return 0
	}
	return time.Millisecond
}

func (s *Site) obtainCertificate(ctx context.Context, client *acme.Client, o *order) (sitelink.Chain, error) {
	// The operator of the ingress has accepted the terms by choosing the authority.
	if _, err := client.Register(ctx, &acme.Account{}, acme.AcceptTOS); err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, err
	}
	placed, err := client.AuthorizeOrder(ctx, acme.DomainIDs(o.name))
	if err != nil {
		return nil, err
	}
	for _, url := range placed.AuthzURLs {
		if err := proveName(ctx, client, o, url); err != nil {
			return nil, err
		}
	}
	if _, err := client.WaitOrder(ctx, placed.URI); err != nil {
		return nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{o.name}}, s.key)
	if err != nil {
		return nil, err
	}
	chain, _, err := client.CreateCertFromOrder(ctx, placed, request, true)
	if err == nil && !s.isForOwnKey(chain) {
		err = errors.New("the authority's certificate has another key")
	}
	return chain, err
}

func proveName(ctx context.Context, client *acme.Client, o *order, url string) error {
	authorization, err := client.GetAuthorization(ctx, url)
	if err != nil || authorization.Status == acme.StatusValid { // all replicas have one account
		return err
	}
	challenge, found := lists.Find(authorization.Challenges, func(c *acme.Challenge) bool { return c.Type == "tls-alpn-01" })
	if !found {
		return errors.New("the authority does not offer the challenge tls-alpn-01")
	}
	answer, err := client.TLSALPN01ChallengeCert(challenge.Token, o.name) // with a key of its own
	if err != nil {
		return err
	}
	o.answer.Store(&answer)
	if _, err = client.Accept(ctx, challenge); err == nil {
		_, err = client.WaitAuthorization(ctx, url)
	}
	return err
}

// relay has the ingress carry out HTTP requests. The guest signs them all, so the ingress cannot change one.
type relay struct {
	mu   sync.Mutex
	conn net.Conn
}

func (r *relay) RoundTrip(request *http.Request) (_ *http.Response, err error) {
	step := sitelink.Step{Request: &sitelink.Request{Method: request.Method, URL: request.URL.String()}}
	if request.Body != nil {
		defer request.Body.Close()
		if step.Request.Body, err = io.ReadAll(request.Body); err != nil {
			return nil, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var answer sitelink.Response
	if err = sitelink.WriteMessage(r.conn, step); err == nil {
		err = sitelink.ReadMessage(r.conn, &answer)
	}
	if err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: answer.Status, Header: answer.Header, Body: io.NopCloser(bytes.NewReader(answer.Body)), Request: request}, nil
}
