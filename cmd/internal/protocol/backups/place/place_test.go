package place_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/s3test"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// checkPlace is what every Place must do. many objects share one folder.
func checkPlace(t *testing.T, p place.Place, many int) {
	ctx, large := t.Context(), bytes.Repeat([]byte("0123456789"), 900_000)
	if list, err := p.List(ctx, "a"); err != nil || len(list) > 0 {
		t.Fatalf("a missing folder has %v, %v", list, err)
	}
	must(t, errors.Join(p.Put(ctx, "a/large", large), p.Put(ctx, "a/b/small", []byte("x")), p.Put(ctx, "ab/other", []byte("y"))))
	list, err := p.List(ctx, "a")
	slices.SortFunc(list, func(a, b place.Entry) int { return strings.Compare(a.Name, b.Name) })
	if want := []place.Entry{{Name: "b", IsFolder: true}, {Name: "large", Size: int64(len(large))}}; err != nil || !slices.Equal(list, want) {
		t.Errorf("the folder has %v, %v; want %v", list, err, want)
	}
	if got, err := p.Get(ctx, "a/large", int64(len(large))); err != nil || !bytes.Equal(got, large) {
		t.Errorf("got %d bytes, %v", len(got), err)
	}
	if _, err := p.Get(ctx, "a/large", int64(len(large))-1); !errors.Is(err, place.ErrTooLarge) {
		t.Errorf("beyond its limit, an object gives %v", err)
	}
	must(t, errors.Join(p.Delete(ctx, "a/large"), p.Delete(ctx, "a/large")))
	if _, err := p.Get(ctx, "a/large", 1); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a deleted object gives %v", err)
	}
	for _, name := range []string{"../x", "a/../../x", "/x", ""} {
		if p.Put(ctx, name, []byte("x")) == nil {
			t.Errorf("the name %q was accepted", name)
		}
	}
	var puts errgroup.Group
	puts.SetLimit(8)
	for n := range many {
		puts.Go(func() error { return p.Put(ctx, fmt.Sprint("many/", n), []byte("x")) })
	}
	must(t, puts.Wait())
	if list, err := p.List(ctx, "many"); err != nil || len(list) != many {
		t.Errorf("listed %d of %d objects, %v", len(list), many, err)
	}
	ended, end := context.WithCancel(ctx)
	end()
	if _, err := p.List(ended, "many"); err == nil {
		t.Error("an interrupted listing looks complete")
	}
}

func TestFolder(t *testing.T) {
	checkPlace(t, place.Below(place.Folder{Dir: t.TempDir()}, "some/where"), 20)
}

func TestS3(t *testing.T) {
	t.Parallel()
	a := s3test.Start(t)
	a.To += "/some/where"
	open := func(a place.Address) *place.S3 {
		p, err := place.OpenS3(a, nil)
		must(t, err)
		t.Cleanup(p.Close)
		return p
	}
	checkPlace(t, open(a), 1005) // a page of a listing has 1000

	wrongKey, wrongBucket := a, a
	wrongKey.SecretKey, wrongBucket.To = "wrong", "s3://missing"
	if err := open(wrongKey).Put(t.Context(), "x", []byte("x")); err == nil || !strings.Contains(err.Error(), "SignatureDoesNotMatch") {
		t.Errorf("a wrong key gives %v", err)
	}
	if _, err := open(wrongBucket).List(t.Context(), "a"); err == nil || !strings.Contains(err.Error(), "has no bucket missing") {
		t.Errorf("a wrong bucket gives %v", err)
	}
}

func TestFolderFollowsNoLinkOut(t *testing.T) {
	inside, outside := t.TempDir(), t.TempDir()
	must(t, errors.Join(os.Symlink(outside, filepath.Join(inside, "link")), os.WriteFile(filepath.Join(outside, "kept"), []byte("x"), 0o600)))
	f := place.Folder{Dir: inside}
	_, getErr := f.Get(t.Context(), "link/kept", 1)
	if f.Put(t.Context(), "link/new", nil) == nil || f.Delete(t.Context(), "link/kept") == nil || getErr == nil {
		t.Error("the folder has followed the link")
	}
	if left, err := os.ReadDir(outside); err != nil || len(left) != 1 {
		t.Errorf("the other folder has %v, %v", left, err)
	}
}

func TestMissingFolderIsNoEmptyPlace(t *testing.T) {
	f := place.Folder{Dir: filepath.Join(t.TempDir(), "not-mounted")}
	if _, err := f.List(t.Context(), "a"); err == nil || f.Put(t.Context(), "a", nil) == nil {
		t.Error("a missing folder was used")
	}
}

func TestS3ConnectsOnlyToAllowedAddresses(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()
	refused := errors.New("refused")
	a := place.Address{To: "s3://bucket", Endpoint: server.URL, Region: "here", AccessKey: "a", SecretKey: "b"}
	for _, answer := range []error{refused, nil} {
		p, err := place.OpenS3(a, func(netip.Addr) error { return answer })
		must(t, err)
		err = p.Put(t.Context(), "x", []byte("x"))
		p.Close()
		if !errors.Is(err, answer) || (requests.Load() == 0) != (answer != nil) {
			t.Errorf("the check gives %v, Put %v, and the server has %d requests", answer, err, requests.Load())
		}
	}
}

func TestAddressesAreChecked(t *testing.T) {
	s3 := func(to, endpoint string) place.Address {
		return place.Address{To: to, Endpoint: endpoint, AccessKey: "a", SecretKey: "hidden"}
	}
	for a, want := range map[place.Address]string{
		{To: "/mnt/nas"}: "",
		s3("s3://bucket/a/b/", "https://s3.test/"): "",
		{}:                                   "empty",
		{To: "ftp://host.test/x"}:            "neither",
		{To: "/mnt/nas", Region: "x"}:        "is a folder",
		{To: "a\nb"}:                         "control",
		{To: "s3://bucket"}:                  "access key",
		s3("s3://", ""):                      "bucket name",
		s3("s3://bucket/../x", ""):           "the path",
		s3("s3://bucket", "s3.test"):         "endpoint",
		s3("s3://bucket", "http://a.test/b"): "endpoint",
		s3("s3://bucket", "http://u:hidden@a.test"): "endpoint",
	} {
		if err := a.Check(); (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden")) {
			t.Errorf("%s at %s gives %v, want %q", a, a.Endpoint, err, want)
		}
	}
}
