package hardware

import (
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/google/go-sev-guest/verify/trust"

	"github.com/formthefog/formation/internal/wakeup"
)

const maxAnswer = 256 << 10

// Getter downloads a URL of AMD's key distribution service.
type Getter func(ctx context.Context, url string) ([]byte, error)

// NewGetter returns a Getter that tries five times in 150 seconds, because AMD's service throttles
// and has outages. The client should have a timeout.
func NewGetter(client *http.Client) Getter {
	return func(ctx context.Context, url string) ([]byte, error) {
		for pause := 10 * time.Second; ; pause *= 2 {
			body, again, err := download(ctx, client, url)
			if !again || pause > 80*time.Second {
				return body, err
			}
			if !wakeup.Sleep(ctx, pause) {
				return nil, fmt.Errorf("%w, after: %w", ctx.Err(), err)
			}
		}
	}
}

func download(ctx context.Context, client *http.Client, url string) (body []byte, again bool, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, false, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, true, err
	}
	defer response.Body.Close()
	if code := response.StatusCode; code != http.StatusOK {
		return nil, code == http.StatusTooManyRequests || code >= 500, fmt.Errorf("%s answered with the status %d", request.URL.Host, code)
	}
	body, err = io.ReadAll(http.MaxBytesReader(nil, response.Body, maxAnswer))
	return body, err != nil && len(body) < maxAnswer, err
}

// root returns a family's root certificate, or nil.
func (c Cache) root(family string) *x509.Certificate {
	if len(c.Chain) == 2 {
		if root, err := x509.ParseCertificate(c.Chain[1]); err == nil && root.Subject.CommonName == "ARK-"+family {
			return root
		}
	} else if amd := trust.DefaultRootCerts[family]; amd != nil {
		return amd.ProductCerts.Ark
	}
	return nil
}
