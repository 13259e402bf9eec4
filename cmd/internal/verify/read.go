package verify

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/cmd/internal/verify/chain"
)

// fetchTimeout limits the download of a chain.
const fetchTimeout = time.Minute

// openFile opens a regular file. A pipe could not be read twice.
func openFile(path string) (*os.File, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, usererr.Errorf(api.ExitNotFound, "there is no file %s", path).Hint("name a file, a URL with https://, a CID, or an instance without a replica's number")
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

// readChain reads at most one byte more than a chain may have, and only the start of anything else.
func readChain(r io.Reader) (data []byte, isChain bool, err error) {
	start, err := io.ReadAll(io.LimitReader(r, int64(len(chain.Magic))))
	if err != nil || string(start) != chain.Magic {
		return nil, false, err
	}
	data, err = io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(start), r), chain.MaxBytes+1))
	return data, true, err
}

// fetchChain downloads the chain of a site, or with a path that file. site is "" for such a file.
func fetchChain(ctx context.Context, address string) (data []byte, site string, err error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" {
		return nil, "", usererr.Errorf(api.ExitUsage, "%.200q is not an HTTP or HTTPS address", address).Hint("for example: form verify https://shop.example.org")
	}
	hint := "to check the site itself: form verify " + u.Scheme + "://" + u.Host
	if u.Path == "" || u.Path == "/" || u.Path == chain.Path {
		u.Path, site = chain.Path, strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
		hint = "a site serves its chain after its owner has run: form verify INSTANCE --publish"
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, "", err
	}
	request.Close = true
	unreachable := func(err error) error {
		if inner, ok := errors.AsType[*url.Error](err); ok {
			err = inner.Err
		}
		return usererr.Errorf(api.ExitUnreachable, "cannot get %s: %v", u.Redacted(), err).
			Hint("check the address; to trust a private authority, set SSL_CERT_FILE to its certificate")
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, "", unreachable(err)
	}
	defer response.Body.Close()
	data, isChain, err := readChain(response.Body)
	switch status := response.StatusCode; {
	case status >= http.StatusInternalServerError:
		return nil, "", usererr.Errorf(api.ExitUnreachable, "%s answers %d %s", u.Redacted(), status, http.StatusText(status)).Hint("try again later").Hint("%s", hint)
	case err != nil:
		return nil, "", unreachable(err)
	case status != http.StatusOK || !isChain:
		return nil, "", usererr.Errorf(api.ExitNotFound, "there is no chain at %s", u.Redacted()).Hint("%s", hint)
	}
	return data, site, nil
}
