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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	connectTimeout = 10 * time.Second
	// maxResponse bounds what the library reads of any one answer.
	maxResponse = 128 << 20
	maxListPage = 16 << 20
)

// S3 is a Place in a bucket.
type S3 struct {
	client         *minio.Client
	transport      *http.Transport
	bucket, prefix string

	hasAnswered, isTroubled, isVersioned atomic.Bool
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
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dialer.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watchedConn{c}, nil
	}
	transport := &http.Transport{
		DialContext: dial, TLSHandshakeTimeout: connectTimeout, IdleConnTimeout: stallTimeout / 2, MaxIdleConnsPerHost: s3Transfers,
		DisableCompression: true, MaxResponseHeaderBytes: 64 << 10,
	}
	if checkAddress == nil {
		transport.Proxy = http.ProxyFromEnvironment
	} else {
		// The check sees the address of each connection, so no name or redirect gets around it.
		dialer.Control = func(_, address string, _ syscall.RawConn) error {
			to, err := netip.ParseAddrPort(address)
			if err == nil {
				err = checkAddress(to.Addr().Unmap())
			}
			if err != nil {
				return refusedAddress{err}
			}
			return nil
		}
	}
	s := &S3{transport: transport, bucket: bucket, prefix: prefix}
	s.client, err = minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.NewStaticV4(a.AccessKey, a.SecretKey, ""), Secure: endpoint.Scheme == "https",
		Region: a.Region, Transport: watchedTransport{s}, MaxRetries: 1, // its own pauses are too short, and ignore Retry-After
	})
	if err != nil {
		return nil, fmt.Errorf("endpoint %s: %w", endpoint, err)
	}
	return s, nil
}

// Close closes the connections.
func (s *S3) Close() { s.transport.CloseIdleConnections() }

// IsVersioned reports whether p is a bucket whose answers so far have shown that it keeps deleted objects.
func IsVersioned(p Place) bool {
	s, ok := p.(*S3)
	return ok && s.isVersioned.Load()
}

const s3Transfers = 4

// Transfers returns how many requests to make at once.
func Transfers(p Place) int {
	if _, ok := p.(*S3); ok {
		return s3Transfers
	}
	return 1
}

// explain turns the library's errors into short ones. The server chooses their text.
func (s *S3) explain(err error) error {
	if request, ok := errors.AsType[*url.Error](err); ok {
		return fmt.Errorf("no answer from %s: %w", s.client.EndpointURL(), request.Err)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the connection to %s ended early", s.client.EndpointURL())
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
	name = path.Join(s.prefix, name)
	return s.repeat(ctx, func(ctx context.Context, failures int) error {
		if failures >= 2 { // the store may be down, and a small request finds that out
			if _, err := s.client.StatObject(ctx, s.bucket, name, minio.StatObjectOptions{}); err != nil && ctx.Value(verdictKey{}).(*verdict).mayPass {
				return err
			}
		}
		_, err := s.client.PutObject(ctx, s.bucket, name, bytes.NewReader(data), int64(len(data)),
			minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true})
		return err
	})
}

// Get implements Place. After a broken answer, it asks only for the rest.
func (s *S3) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	var data bytes.Buffer
	err := s.repeat(ctx, func(ctx context.Context, _ int) error {
		var rest minio.GetObjectOptions
		if data.Len() > 0 {
			rest.Set("Range", fmt.Sprintf("bytes=%d-", data.Len()))
		}
		body, _, header, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, path.Join(s.prefix, name), rest)
		if err != nil {
			return err
		}
		defer body.Close()                     // read-only
		if header.Get("Content-Range") == "" { // it sends the whole object
			data.Reset()
		}
		if _, err = data.ReadFrom(io.LimitReader(body, limit+1-int64(data.Len()))); err == nil && int64(data.Len()) > limit {
			return ErrTooLarge
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return data.Bytes(), nil
}

// List implements Place.
func (s *S3) List(ctx context.Context, folder string) (list []Entry, err error) {
	if err := checkName(folder); err != nil {
		return nil, err
	}
	from, seen := minio.ListObjectsOptions{Prefix: path.Join(s.prefix, folder) + "/"}, 0
	folders := map[string]bool{} // a page has them after its objects, so a later try may repeat some
	err = s.repeat(ctx, func(ctx context.Context, _ int) error {
		for o := range s.client.ListObjectsIter(ctx, s.bucket, from) {
			if o.Err != nil {
				return o.Err
			}
			if seen++; seen > MaxEntries {
				return fmt.Errorf("%s: %w", folder, ErrTooLarge)
			}
			name, isFolder := strings.CutSuffix(strings.TrimPrefix(o.Key, from.Prefix), "/")
			if name != "" && len(name) <= 255 && !folders[o.Key] { // no folder could have the others
				list = append(list, Entry{Name: strings.Clone(name), Size: o.Size, IsFolder: isFolder})
			}
			if isFolder {
				folders[strings.Clone(o.Key[:min(len(o.Key), len(from.Prefix)+256)])] = true
			} else {
				from.StartAfter = o.Key
			}
		}
		return ctx.Err() // the library ends a listing silently when ctx ends
	})
	return list, err
}

// Delete implements Place.
func (s *S3) Delete(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	err := s.repeat(ctx, func(ctx context.Context, _ int) error {
		return s.client.RemoveObject(ctx, s.bucket, path.Join(s.prefix, name), minio.RemoveObjectOptions{})
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
