package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// registry is one repository of a registry or of its mirror.
type registry struct {
	repo   name.Repository
	login  login
	puller *remote.Puller
	close  func()
}

// openRegistry looks up the login for the host that it contacts, so a mirror never gets the login
// for the original registry.
func (im *Importer) openRegistry(ctx context.Context, repo name.Repository) (r *registry, err error) {
	base := &http.Transport{Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true, DisableCompression: true, IdleConnTimeout: time.Minute}
	r = &registry{close: base.CloseIdleConnections}
	if r.repo, err = im.chooseRepository(repo); err != nil {
		return nil, err
	}
	if r.login, err = findLogin(ctx, r.repo); err != nil {
		return nil, err
	}
	r.puller, err = remote.NewPuller(
		remote.WithAuth(r.login.auth), remote.WithUserAgent("formation"),
		remote.WithTransport(guardedTransport{base, cmp.Or(im.limits.stall, stallTimeout)}),
		remote.WithRetryBackoff(remote.Backoff{Duration: 300 * time.Millisecond, Factor: 3, Jitter: 0.1, Steps: 3}))
	return r, err
}

func (r *registry) fetchManifest(ctx context.Context, id string) ([]byte, error) {
	var ref name.Reference = r.repo.Tag(id)
	if strings.Contains(id, ":") {
		ref = r.repo.Digest(id)
	}
	d, err := r.puller.Get(ctx, ref)
	if err != nil {
		return nil, r.explainError(err)
	}
	// For schema 1, the library trusts the registry's digest without checking it.
	if d.MediaType.IsSchema1() {
		return nil, errSchema1
	}
	return d.Manifest, nil
}

func (r *registry) openManifest(ctx context.Context, digest v1.Hash) (io.ReadCloser, error) {
	data, err := r.fetchManifest(ctx, digest.String())
	return io.NopCloser(bytes.NewReader(data)), err
}

func (r *registry) openBlob(ctx context.Context, digest v1.Hash) (io.ReadCloser, error) {
	blob, err := r.puller.Layer(ctx, r.repo.Digest(digest.String()))
	if err != nil {
		return nil, r.explainError(err)
	}
	body, err := blob.Compressed()
	if err != nil {
		return nil, r.explainError(err)
	}
	return body, nil
}

func (r *registry) explainError(err error) error {
	host := normalizeHost(r.repo.RegistryStr())
	if answer, ok := errors.AsType[*transport.Error](err); ok {
		switch answer.StatusCode {
		case http.StatusNotFound:
			return fmt.Errorf("%w at %s", ErrNotFound, host)
		case http.StatusUnauthorized, http.StatusForbidden:
			return r.explainRefusal(host)
		case http.StatusTooManyRequests:
			return fmt.Errorf("%w: %w; try again later, or raise the limit with: docker login %s", ErrUnreachable, ErrRateLimit, host)
		}
		return fmt.Errorf("%w: %s answers %d %s; try again later", ErrUnreachable, host, answer.StatusCode, http.StatusText(answer.StatusCode))
	}
	if broken, ok := errors.AsType[*networkError](err); ok {
		return broken
	}
	if errors.Is(err, errLargeAnswer) {
		return errLargeAnswer
	}
	if strings.Contains(err.Error(), "does not match requested digest") { // the library has no type for it
		return invalidf("%s sent a manifest that does not match its digest", host)
	}
	return fmt.Errorf("%w: %s did not answer like a container registry: %.300q", ErrUnreachable, host, err)
}

func (r *registry) explainRefusal(host string) error {
	switch {
	case r.login.problem != nil:
		return fmt.Errorf("%w, and %v", ErrDenied, r.login.problem)
	case r.login.auth == authn.Anonymous:
		return fmt.Errorf("%w: no login for %s is saved", ErrDenied, host)
	}
	return fmt.Errorf("%w with the saved login for %s", ErrDenied, host)
}
