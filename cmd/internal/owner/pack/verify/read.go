package verify

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/verify/recorded"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
)

// fetchTimeout limits the download of a chain.
const fetchTimeout = time.Minute

// maxRedirects is the limit of package http.
const maxRedirects = 10

// openFile opens a regular file. A pipe could not be read twice.
func openFile(path string) (*os.File, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, usererr.Errorf(api.ExitNotFound, "there is no file %s", path).
			Hint("name a file, a URL with https://, a CID, or an instance without a replica's number")
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, usererr.Errorf(api.ExitUsage, "%s is not a regular file", path).Hint("name a chain or a CAR file; the folder of a source goes after --rebuild")
	}
	return os.Open(path)
}

func readChainFile(path string) (data []byte, isChain bool, err error) {
	file, err := openFile(path)
	if err != nil {
		return nil, false, err
	}
	defer file.Close()
	if data, isChain, err = readChain(file); err != nil {
		return nil, false, fmt.Errorf("read %s: %w", path, err)
	}
	return data, isChain, nil
}

// readRecordedFile returns nil unless the file starts like the evidence of a processor.
func readRecordedFile(path string) ([]byte, error) {
	file, err := openFile(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, recorded.MaxBytes+1))
	if err != nil || !recorded.Is(data) {
		return nil, err
	}
	return data, nil
}

// readChain reads at most one byte more than a chain may have, and only the start of anything else.
func readChain(r io.Reader) (data []byte, isChain bool, err error) {
	start, err := io.ReadAll(io.LimitReader(r, int64(len(chainfile.Magic))))
	if err != nil || string(start) != chainfile.Magic {
		return nil, false, err
	}
	data, err = io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(start), r), chainfile.MaxBytes+1))
	return data, true, err
}

// fetchChain downloads the chain of a site, or with a path that file. For a site it describes the connection.
func (v Verifier) fetchChain(ctx context.Context, address string) (data []byte, from chain.Expected, err error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" {
		return nil, from, usererr.Errorf(api.ExitUsage, "%.200q is not an HTTP or HTTPS address", address).Hint("for example: {form verify https://shop.example.org}")
	}
	hint := advice.Textf("to check the site itself: {form verify %s://%s}", u.Scheme, u.Host)
	if u.Path == "" || u.Path == "/" || u.Path == chainfile.Path {
		u.Path, from.Site = chainfile.Path, strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
		hint = advice.Textf("a site serves its chain after its owner has run: {form verify INSTANCE --publish}")
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	via := cmp.Or(v.Transport, http.DefaultTransport.(*http.Transport))
	last := u
	data, from.SiteKey, err = downloadChain(ctx, &http.Client{Transport: via, CheckRedirect: func(next *http.Request, earlier []*http.Request) error {
		last = next.URL
		if len(earlier) >= maxRedirects {
			return fmt.Errorf("stopped after %d redirects", maxRedirects)
		}
		return nil
	}}, u, hint)
	refusal, isRefused := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case !isRefused || from.Site == "":
		return data, from, err
	case u.Scheme == "http" && last.Hostname() == u.Hostname():
		// A verdict on the other address would seem to cover this one, whose redirect anybody can change.
		return nil, from, usererr.Errorf(api.ExitUsage, "http://%s redirects to HTTPS, and form can check the site's key only there", u.Host).
			Hint("{form verify https://%s}", last.Host)
	}
	// A guest's signature of its key needs no authority. The check of the chain compares that key with this
	// connection's, which the handshake has proven. Any other chain still needs a trusted certificate.
	via = via.Clone()
	via.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	var again error
	data, from.SiteKey, again = downloadChain(ctx,
		&http.Client{Transport: via, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}, u, hint)
	if missing, ok := errors.AsType[*usererr.Error](again); ok && missing.Code == api.ExitNotFound && last == u {
		return nil, from, missing.Hint("the site's certificate %s; that matters only if the site is not confidential", describeDistrust(refusal))
	}
	if c, damage := chain.Decode(data); damage != nil || c.Site == nil {
		return nil, from, err
	}
	from.Distrust = describeDistrust(refusal)
	return data, from, nil
}

func describeDistrust(e *tls.CertificateVerificationError) string {
	leaf := e.UnverifiedCertificates[0]
	if _, isUnknown := errors.AsType[x509.UnknownAuthorityError](e.Err); !isUnknown {
		return "is not valid: " + e.Err.Error()
	} else if bytes.Equal(leaf.RawIssuer, leaf.RawSubject) {
		return "is self-signed"
	}
	return "comes from an unknown authority"
}

// downloadChain also returns the TLS key of the connection, unless the answer came after a redirect.
func downloadChain(ctx context.Context, c *http.Client, u *url.URL, hint advice.Text) (data, key []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, nil, err
	}
	request.Close = true
	unreachable := func(err error) error {
		if inner, ok := errors.AsType[*url.Error](err); ok {
			err = inner.Err
		}
		return usererr.Errorf(api.ExitUnreachable, "cannot get %s: %w", u.Redacted(), err).
			Hint("check the address; to trust a private authority, set SSL_CERT_FILE to its certificate")
	}
	response, err := c.Do(request)
	if err != nil {
		return nil, nil, unreachable(err)
	}
	defer response.Body.Close()
	data, isChain, err := readChain(response.Body)
	switch status := response.StatusCode; {
	case status >= http.StatusInternalServerError:
		return nil, nil, usererr.Errorf(api.ExitUnreachable, "%s answers %d %s", u.Redacted(), status, http.StatusText(status)).
			Hint("try again later").Hint("%s", hint)
	case err != nil:
		return nil, nil, unreachable(err)
	case status != http.StatusOK || !isChain:
		return nil, nil, usererr.Errorf(api.ExitNotFound, "there is no chain at %s", u.Redacted()).Hint("%s", hint)
	case u.Scheme == "https" && response.Request.Response == nil:
		key = response.TLS.PeerCertificates[0].RawSubjectPublicKeyInfo
	}
	return data, key, nil
}
