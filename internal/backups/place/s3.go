package place

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	connectTimeout = 10 * time.Second
	// requestTimeout limits one object or listing, with its retries. It allows 20 KB/s.
	requestTimeout = 10 * time.Minute
	maxTries       = 4
	// maxResponse bounds what the library reads of any one answer.
	maxResponse = 128 << 20
	maxListPage = 16 << 20
)

// S3 is a Place in a bucket.
type S3 struct {
	client         *minio.Client
	transport      *http.Transport
	bucket, prefix string
}

// OpenS3 returns the place at a, without contacting it. checkAddress, if not nil, may refuse each
// address that the endpoint's name resolves to. Proxies are used only without checkAddress.
func OpenS3(a Address, checkAddress func(netip.Addr) error) (*S3, error) {
	if err := a.Check(); err != nil {
		return nil, err
	}
	endpoint, bucket, prefix, err := a.splitS3()
	if err != nil {
		return nil, err
	}
	dialer := &net.Dialer{Timeout: connectTimeout}
	transport := &http.Transport{
		DialContext: dialer.DialContext, TLSHandshakeTimeout: connectTimeout, ResponseHeaderTimeout: time.Minute,
		IdleConnTimeout: time.Minute, DisableCompression: true, MaxResponseHeaderBytes: 64 << 10,
	}
	if checkAddress == nil {
		transport.Proxy = http.ProxyFromEnvironment
	} else {
		// The check sees the address of each connection, so no name or redirect gets around it.
		dialer.Control = func(_, address string, _ syscall.RawConn) error {
			to, err := netip.ParseAddrPort(address)
			if err != nil {
				return err
			}
			return checkAddress(to.Addr().Unmap())
		}
	}
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.NewStaticV4(a.AccessKey, a.SecretKey, ""), Secure: endpoint.Scheme == "https",
		Region: a.Region, Transport: boundedTransport{transport}, MaxRetries: maxTries,
	})
	if err != nil {
		return nil, fmt.Errorf("endpoint %s: %w", endpoint, err)
	}
	return &S3{client, transport, bucket, prefix}, nil
}

// Close closes the connections.
func (s *S3) Close() { s.transport.CloseIdleConnections() }

// boundedTransport keeps a hostile server from filling the memory.
type boundedTransport struct{ http.RoundTripper }

func (t boundedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	limit := int64(maxResponse)
	if r.Method != http.MethodGet || r.URL.RawQuery != "" {
		limit = maxListPage
	}
	resp.Body = http.MaxBytesReader(nil, resp.Body, limit)
	return resp, nil
}

// explain turns the library's errors into short ones. The server chooses their text.
func (s *S3) explain(err error) error {
	if request, ok := errors.AsType[*url.Error](err); ok {
		return fmt.Errorf("no answer from %s: %w", s.client.EndpointURL(), request.Err)
	}
	switch r := minio.ToErrorResponse(err); r.Code {
	case "":
		return err
	case minio.NoSuchKey:
		return fs.ErrNotExist
	case minio.NoSuchBucket:
		return fmt.Errorf("%s has no bucket %s", s.client.EndpointURL(), s.bucket)
	default:
		return fmt.Errorf("%s answers %.60q: %.200q", s.client.EndpointURL(), r.Code, r.Message)
	}
}

// Put implements Place. It sends one request, so that a crash leaves no unfinished upload.
func (s *S3) Put(ctx context.Context, name string, data []byte) error {
	if err := checkName(name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := s.client.PutObject(ctx, s.bucket, path.Join(s.prefix, name), bytes.NewReader(data), int64(len(data)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true})
	return s.explain(err)
}

// Get implements Place.
func (s *S3) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, path.Join(s.prefix, name), minio.GetObjectOptions{})
	if err != nil {
		return nil, s.explain(err)
	}
	defer body.Close() // read-only
	data, err := takeAtMost(body, limit)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = fmt.Errorf("the connection to %s ended early", s.client.EndpointURL())
	}
	return data, err
}

// List implements Place.
func (s *S3) List(ctx context.Context, folder string) (list []Entry, err error) {
	if err := checkName(folder); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	prefix, seen := path.Join(s.prefix, folder)+"/", 0
	for o := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: prefix}) {
		if o.Err != nil {
			return nil, s.explain(o.Err)
		}
		if seen++; seen > MaxEntries {
			return nil, fmt.Errorf("%s: %w", folder, ErrTooLarge)
		}
		name, isFolder := strings.CutSuffix(strings.TrimPrefix(o.Key, prefix), "/")
		if name != "" && len(name) <= 255 { // no folder could have the others
			list = append(list, Entry{Name: strings.Clone(name), Size: o.Size, IsFolder: isFolder})
		}
	}
	return list, ctx.Err() // the library ends a listing silently when ctx ends
}

// Delete implements Place.
func (s *S3) Delete(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err := s.explain(s.client.RemoveObject(ctx, s.bucket, path.Join(s.prefix, name), minio.RemoveObjectOptions{}))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
