package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// manifestTypes includes schema 1, so that an old image gets its own refusal and not "not found".
var manifestTypes = strings.Join([]string{
	string(types.OCIImageIndex), string(types.OCIManifestSchema1), string(types.DockerManifestList), string(types.DockerManifestSchema2),
	string(types.DockerManifestSchema1Signed), string(types.DockerManifestSchema1),
}, ",")

// registry is one repository of a registry or of its mirror.
type registry struct {
	repo       name.Repository
	logins     logins
	transport  *checkedTransport
	client     http.Client
	firstDelay time.Duration
	notify     func(format string, args ...any)
}

// openRegistry looks up the logins for the host that it contacts, so a mirror never gets the login
// for the original registry. The caller must close the transport.
func (im *Importer) openRegistry(ctx context.Context, repo name.Repository) (r *registry, err error) {
	r = &registry{firstDelay: cmp.Or(im.limits.delay, firstDelay), notify: im.notify}
	repo, plain, err := im.chooseRepository(repo)
	if err != nil {
		return nil, err
	}
	r.repo = repo
	if r.logins, err = findLogins(ctx, repo); err != nil {
		return nil, err
	}
	insecure, problem := readInsecureOfEngines()
	if plain {
		insecure = append(insecure, strings.ToLower(repo.RegistryStr()))
	}
	r.transport = &checkedTransport{
		registry: &url.URL{Scheme: "https", Host: repo.RegistryStr()}, insecure: slices.Concat(insecure, im.Insecure), settingsProblem: problem,
		stall: cmp.Or(im.limits.stall, stallTimeout), dial: im.limits.dial, hosts: map[string]*hostTransport{},
	}
	r.client.CheckRedirect = func(req *http.Request, _ []*http.Request) error { // the transport counts them
		req.Header.Del("Referer")
		return nil
	}
	return r, nil
}

// logIn calls use with each saved login and at last with none, until the registry accepts one. An
// outdated login therefore hides neither a valid one nor a public image.
func (r *registry) logIn(ctx context.Context, use func() error) error {
	var greeting *http.Response
	err := r.retry(ctx, func() (err error) {
		greeting, err = r.greet(ctx)
		return err
	})
	if err != nil {
		return err
	}
	var refusal error
	for _, login := range append(r.logins.saved, authn.AuthConfig{}) {
		a := &authorizer{next: r.transport, login: login, scope: r.repo.Scope(transport.PullScope), headers: map[string]string{}}
		r.client.Transport = a
		err := r.retry(ctx, func() error { // also after a 200: a registry may hide private images without asking for a login
			_, err := a.answerChallenge(ctx, greeting)
			return err
		})
		if err == nil {
			err = use()
		}
		if refusal != nil && errors.Is(err, ErrNotFound) { // some registries hide private images
			continue
		}
		if !errors.Is(err, ErrDenied) {
			return err
		}
		refusal = err
	}
	return refusal
}

// greet finds out whether the registry has TLS and whether it wants a login. It closes the response.
func (r *registry) greet(ctx context.Context) (*http.Response, error) {
	t := r.transport
	ping := func(scheme string) (*http.Response, error) {
		t.registry.Scheme = scheme
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, t.registry.String()+"/v2/", nil)
		if err != nil {
			return nil, err
		}
		resp, err := (&http.Client{Transport: t, CheckRedirect: r.client.CheckRedirect}).Do(req)
		if err != nil {
			return nil, err
		}
		if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusUnauthorized {
			return nil, takeStatusError(resp)
		}
		return resp, resp.Body.Close()
	}
	resp, err := ping("https")
	if _, failed := errors.AsType[*networkError](err); !failed || isTLSAlert(err) {
		return resp, err
	}
	if !t.allowsPlain(&url.URL{Scheme: "http", Host: t.registry.Host}) {
		if speaksNoTLS(err) {
			err = t.refuse(t.registry, "has no TLS, so passwords and images would travel unencrypted")
		}
		return nil, err
	}
	resp, plainErr := ping("http")
	if plainErr == nil || speaksNoTLS(err) {
		return resp, plainErr
	}
	return nil, err
}

// retry repeats an attempt while the registry is in trouble, and explains the last error.
func (r *registry) retry(ctx context.Context, attempt func() error) error {
	return r.explainError((&retrier{registry: r}).repeat(ctx, attempt))
}

// send makes one request for a path below the repository.
func (r *registry) send(ctx context.Context, method, path string, header http.Header) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, r.transport.registry.JoinPath("v2", r.repo.RepositoryStr(), path).String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header = header
	return r.client.Do(req)
}

// resolveTag returns the digest that the registry claims for a tag, or "" if it cannot tell without
// sending the manifest. Unlike a GET, a HEAD does not count towards Docker Hub's limit of pulls.
func (r *registry) resolveTag(ctx context.Context, tag string) (digest string, err error) {
	err = r.retry(ctx, func() error {
		resp, err := r.send(ctx, http.MethodHead, "manifests/"+tag, http.Header{"Accept": {manifestTypes}})
		switch {
		case err != nil:
			return err
		case resp.StatusCode == http.StatusUnauthorized:
			return takeStatusError(resp)
		case resp.StatusCode == http.StatusOK:
			digest = resp.Header.Get("Docker-Content-Digest")
		case isBusy(resp.StatusCode) && resp.StatusCode != http.StatusInternalServerError: // a 500 may concern only HEAD
			return takeStatusError(resp)
		}
		return resp.Body.Close()
	})
	return digest, err
}

// fetchManifest verifies the manifest if id is a digest.
func (r *registry) fetchManifest(ctx context.Context, id string) (data []byte, err error) {
	var kind types.MediaType
	err = r.retry(ctx, func() error {
		resp, err := r.send(ctx, http.MethodGet, "manifests/"+id, http.Header{"Accept": {manifestTypes}})
		if err != nil {
			return err
		}
		if resp.StatusCode != http.StatusOK {
			return takeStatusError(resp)
		}
		defer resp.Body.Close()
		kind = types.MediaType(resp.Header.Get("Content-Type"))
		data, err = io.ReadAll(resp.Body)
		return err
	})
	if err != nil {
		return nil, err
	}
	if kind.IsSchema1() {
		return nil, errSchema1
	}
	if strings.Contains(id, ":") {
		want, err := v1.NewHash(id)
		if err != nil || verifyContent(ctx, bytes.NewReader(data), v1.Descriptor{Digest: want, Size: int64(len(data))}) != nil {
			return nil, invalidf("%s sent a manifest that does not match its digest", normalizeHost(r.repo.RegistryStr()))
		}
	}
	return data, nil
}

func (r *registry) openManifest(ctx context.Context, digest v1.Hash) (io.ReadCloser, error) {
	data, err := r.fetchManifest(ctx, digest.String())
	return io.NopCloser(bytes.NewReader(data)), err
}

func (r *registry) openBlob(ctx context.Context, digest v1.Hash) (io.ReadCloser, error) {
	d := &download{registry: r, ctx: ctx, path: "blobs/" + digest.String()}
	if err := d.repeat(ctx, d.open); err != nil {
		return nil, r.explainError(err)
	}
	return d, nil
}

// explainError never quotes a URL, which may contain a token.
func (r *registry) explainError(err error) error {
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err
	}
	host := normalizeHost(r.repo.RegistryStr())
	if err == nil || errors.Is(err, ErrUnreachable) || errors.Is(err, ErrInvalid) || errors.Is(err, context.Canceled) {
		return err
	}
	answer, ok := errors.AsType[*statusError](err)
	if ofTokens, isOfTokens := errors.AsType[*transport.Error](err); isOfTokens {
		answer, ok = &statusError{host: "the token service of " + host, code: ofTokens.StatusCode}, true
	}
	if !ok {
		return fmt.Errorf("%w: %s did not answer like a container registry: %.300q", ErrUnreachable, host, err)
	}
	later := "later"
	if answer.retryAfter > 0 {
		later = fmt.Sprintf("in %v", answer.retryAfter)
	}
	switch answer.code {
	case http.StatusNotFound:
		return fmt.Errorf("%w at %s", ErrNotFound, host)
	case http.StatusUnauthorized, http.StatusForbidden:
		return r.explainRefusal(host, answer)
	case http.StatusTooManyRequests:
		return fmt.Errorf("%w: %w; try again %s, or raise the limit with: docker login %s", ErrUnreachable, ErrRateLimit, later, host)
	}
	return fmt.Errorf("%w: %v; try again %s", ErrUnreachable, answer, later)
}

func (r *registry) explainRefusal(host string, answer *statusError) error {
	denied := ErrDenied
	if answer.host != host {
		denied = fmt.Errorf("%w (%v)", ErrDenied, answer)
	}
	switch {
	case r.logins.problem != nil:
		return fmt.Errorf("%w, and %v", denied, r.logins.problem)
	case len(r.logins.saved) == 0:
		return fmt.Errorf("%w: no login for %s is saved", denied, host)
	}
	return fmt.Errorf("%w with the saved login for %s", denied, host)
}
