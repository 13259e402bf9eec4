package image

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/containerd/containerd/v2/core/remotes/docker/auth"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// authorizer answers the challenges of a registry with one login. Hosts that the registry redirects
// to get only anonymous tokens. The library's own transport does not fit: it refuses every token
// service at a private address, whereas checkedTransport decides that by the registry's address.
type authorizer struct {
	next  *checkedTransport
	login authn.AuthConfig
	scope string

	mu      sync.Mutex
	headers map[string]string // values of Authorization, by origin
}

func originOf(u *url.URL) string {
	return u.Scheme + "://" + strings.ToLower(u.Hostname()) + ":" + portOf(u)
}

func (a *authorizer) RoundTrip(req *http.Request) (*http.Response, error) {
	send := func() (*http.Response, error) {
		req := req.Clone(req.Context())
		a.mu.Lock()
		if header := a.headers[originOf(req.URL)]; header != "" {
			req.Header.Set("Authorization", header)
		}
		a.mu.Unlock()
		return a.next.RoundTrip(req)
	}
	resp, err := send()
	if err != nil || resp.StatusCode != http.StatusUnauthorized {
		return resp, err
	}
	changed, err := a.answerChallenge(req.Context(), resp)
	if err == nil && !changed {
		return resp, nil
	}
	resp.Body.Close()
	if err != nil {
		return nil, err
	}
	return send()
}

// answerChallenge prepares the header that a 401 response asks for. It reports whether the header
// differs from the one that was refused.
func (a *authorizer) answerChallenge(ctx context.Context, resp *http.Response) (changed bool, err error) {
	u, registry := resp.Request.URL, a.next.registry
	var login authn.AuthConfig
	if strings.EqualFold(u.Hostname(), registry.Hostname()) && (portOf(u) == portOf(registry) || u.Port()+registry.Port() == "") {
		login = a.login
	}
	var header string
	switch challenges := auth.ParseAuthHeader(resp.Header); {
	case login.RegistryToken != "":
		header = "Bearer " + login.RegistryToken
	case len(challenges) > 0 && challenges[0].Scheme == auth.BearerAuth:
		if header, err = a.fetchToken(ctx, login, challenges[0].Parameters); err != nil {
			return false, err
		}
	case login.Password != "":
		header = "Basic " + base64.StdEncoding.EncodeToString([]byte(login.Username+":"+login.Password))
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.headers[originOf(u)] = header
	return header != resp.Request.Header.Get("Authorization"), nil
}

func (a *authorizer) fetchToken(ctx context.Context, login authn.AuthConfig, challenge map[string]string) (header string, err error) {
	realm, err := url.Parse(challenge["realm"])
	if err != nil {
		return "", fmt.Errorf("its token service: %w", err)
	}
	service, err := name.NewRegistry(realm.Host, name.StrictValidation)
	if err != nil {
		return "", fmt.Errorf("its token service: %w", err)
	}
	scopes := strings.Fields(challenge["scope"])
	if !slices.Contains(scopes, a.scope) {
		scopes = append(scopes, a.scope)
	}
	checked := roundTripFunc(func(req *http.Request) (*http.Response, error) {
		resp, err := a.next.RoundTrip(req)
		if err == nil && isBusy(resp.StatusCode) { // the library's error would lose Retry-After
			return nil, takeStatusError(resp)
		}
		return resp, err
	})
	token, err := transport.Exchange(ctx, service, authn.FromConfig(login), checked, scopes,
		&transport.Challenge{Scheme: "bearer", Parameters: challenge, Insecure: true}) // a.next decides about plain HTTP
	if err != nil {
		return "", err
	}
	return "Bearer " + cmp.Or(token.AccessToken, token.Token), nil
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }
