package download

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	sumsFile = "SHA256SUMS"
	maxSums  = 64 << 10
)

// sumLine is a line of sha256sum. The name must be safe in a path, a URL and a terminal.
var sumLine = regexp.MustCompile(`^([0-9a-f]{64}) [ *]([A-Za-z0-9][A-Za-z0-9._~+-]{0,199})$`)

// parseSums returns the hashes by the files' names.
func parseSums(text []byte) (map[string]string, error) {
	if len(text) > maxSums {
		return nil, fmt.Errorf("%s is larger than %d bytes", sumsFile, maxSums)
	}
	sums := map[string]string{}
	for i, line := range strings.Split(string(text), "\n") {
		if line = strings.TrimSuffix(line, "\r"); line == "" {
			continue
		}
		m := sumLine.FindStringSubmatch(line)
		if m == nil || sums[m[2]] != "" {
			return nil, fmt.Errorf("%s:%d is not the SHA-256 and the name of another file", sumsFile, i+1)
		}
		sums[m[2]] = m[1]
	}
	return sums, nil
}

func (r *Release) loadSums(ctx context.Context, place string) (map[string]string, error) {
	var list io.ReadCloser
	var err error
	if isURL(place) {
		ctx, cancel := context.WithTimeout(ctx, r.patience.orDefault().silence)
		defer cancel()
		list, err = openSums(ctx, place)
	} else if list, err = os.Open(filepath.Join(place, sumsFile)); errors.Is(err, fs.ErrNotExist) {
		err = ErrMissing
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", sumsFile, err)
	}
	defer list.Close()
	text, err := io.ReadAll(io.LimitReader(list, maxSums+1))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", sumsFile, err)
	}
	return parseSums(text)
}

// findItem returns the name and the hash of item in sums, or two empty strings.
func findItem(sums map[string]string, item Item) (name, sum string) {
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		if item.matches(name) {
			return name, sums[name]
		}
	}
	return "", ""
}

func (i Item) matches(name string) bool {
	ok, err := path.Match(i.pattern, name)
	return ok && err == nil
}
