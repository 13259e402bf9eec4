// Package place stores named objects in a folder or an S3-compatible store.
//
// Guarantees: an object appears whole or not at all, and is durable when Put returns. No name leaves
// the place. A store is reached only with the given credentials, and only at its endpoint. A request
// that a store fails for a passing reason is repeated for ten minutes, and no sooner than the store asks.
//
// Not guaranteed: Put replaces an object of the same name, because not all stores can refuse that.
package place

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"path"
	"strings"
	"unicode"

	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// Place is a folder or a part of a bucket. Names are relative paths with slashes.
type Place interface {
	Put(ctx context.Context, name string, data []byte) error
	// Get fails with fs.ErrNotExist for a missing object, and with ErrTooLarge beyond limit bytes.
	Get(ctx context.Context, name string, limit int64) ([]byte, error)
	// List returns what is directly in a folder. A missing folder is empty.
	List(ctx context.Context, folder string) ([]Entry, error)
	// Delete succeeds for a missing object.
	Delete(ctx context.Context, name string) error
}

// Entry is an object or a folder, named without the folder that contains it.
type Entry struct {
	Name     string `json:"name"`
	Size     int64  `json:"size,omitempty"`
	IsFolder bool   `json:"folder,omitempty"`
}

// MaxEntries is the most entries that List returns; more are an error.
const MaxEntries = 1 << 20

// ErrTooLarge means that an object or a folder exceeds its limit.
var ErrTooLarge = errors.New("it is too large")

// Address names a place.
type Address struct {
	To string `json:"to"` // a folder, or s3://BUCKET/PATH
	// The other fields are for S3. An empty Endpoint means Amazon's.
	Endpoint  string `json:"endpoint,omitempty"`
	Region    string `json:"region,omitempty"`
	AccessKey string `json:"access_key,omitempty"`
	SecretKey string `json:"secret_key,omitempty"`
}

const (
	s3Scheme       = "s3://"
	amazonEndpoint = "https://s3.amazonaws.com"
	maxAddressPart = 512 // bytes
)

// String returns the place without its credentials.
func (a Address) String() string { return a.To }

// IsS3 reports whether the place is in a bucket.
func (a Address) IsS3() bool { return strings.HasPrefix(a.To, s3Scheme) }

// Check returns an error unless a is well-formed. It contacts nobody.
func (a Address) Check() error {
	for _, part := range []string{a.To, a.Endpoint, a.Region, a.AccessKey, a.SecretKey} {
		if len(part) > maxAddressPart || strings.ContainsFunc(part, unicode.IsControl) {
			return fmt.Errorf("a place, its endpoint and its credentials may each have %d bytes, and no control characters", maxAddressPart)
		}
	}
	switch {
	case a.To == "":
		return errors.New("the place is empty; name a folder or s3://BUCKET/PATH")
	case a.IsS3():
		_, _, _, err := a.splitS3()
		return err
	case strings.Contains(a.To, "://") || strings.Contains(strings.Split(a.To, "/")[0], ":"): // also s3:/bucket and host:/path
		return fmt.Errorf("%s is neither a folder nor s3://BUCKET/PATH", a.To)
	case a != Address{To: a.To}:
		return fmt.Errorf("%s is a folder, so it takes no endpoint, region or credentials", a.To)
	}
	return nil
}

func (a Address) splitS3() (endpoint *url.URL, bucket, prefix string, err error) {
	bucket, prefix, _ = strings.Cut(strings.TrimSuffix(strings.TrimPrefix(a.To, s3Scheme), "/"), "/")
	if err := s3utils.CheckValidBucketNameStrict(bucket); err != nil {
		return nil, "", "", fmt.Errorf("%s: %s; write s3://BUCKET/PATH", a.To, strings.ToLower(err.Error()))
	}
	if prefix != "" && checkName(prefix) != nil {
		return nil, "", "", fmt.Errorf("%s: the path has an empty part, . or ..; write s3://BUCKET/PATH", a.To)
	}
	if a.Endpoint == "" {
		a.Endpoint = amazonEndpoint
	}
	endpoint, err = url.Parse(strings.TrimSuffix(a.Endpoint, "/"))
	if err != nil || endpoint.Scheme != "https" && endpoint.Scheme != "http" || endpoint.Hostname() == "" ||
		*endpoint != (url.URL{Scheme: endpoint.Scheme, Host: endpoint.Host}) {
		return nil, "", "", errors.New("the endpoint must be https://HOST or http://HOST, with an optional port and nothing else")
	}
	if a.AccessKey == "" || a.SecretKey == "" {
		return nil, "", "", fmt.Errorf("%s needs an access key and a secret key", a.To)
	}
	return endpoint, bucket, prefix, nil
}

func checkName(name string) error {
	if !fs.ValidPath(name) || name == "." {
		return fmt.Errorf("%.200q is not a name in a place", name)
	}
	return nil
}

// takeAtMost reads r to its end, unless it has more than limit bytes.
func takeAtMost(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err == nil && int64(len(data)) > limit {
		return nil, ErrTooLarge
	}
	return data, err
}

// Below returns the part of p in one of its folders.
func Below(p Place, folder string) Place { return below{p, folder} }

type below struct {
	p      Place
	folder string
}

func (b below) join(name string) (string, error) { return path.Join(b.folder, name), checkName(name) }

func (b below) Put(ctx context.Context, name string, data []byte) error {
	name, err := b.join(name)
	if err != nil {
		return err
	}
	return b.p.Put(ctx, name, data)
}

func (b below) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	name, err := b.join(name)
	if err != nil {
		return nil, err
	}
	return b.p.Get(ctx, name, limit)
}

func (b below) List(ctx context.Context, folder string) ([]Entry, error) {
	name, err := b.join(folder)
	if err != nil && folder != "." {
		return nil, err
	}
	return b.p.List(ctx, name)
}

func (b below) Delete(ctx context.Context, name string) error {
	name, err := b.join(name)
	if err != nil {
		return err
	}
	return b.p.Delete(ctx, name)
}
