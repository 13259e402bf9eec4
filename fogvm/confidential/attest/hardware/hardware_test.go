package hardware

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/google/go-sev-guest/verify/testdata"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestDetectionNamesWhatIsMissing(t *testing.T) {
	for _, c := range []struct {
		features                   uint32
		kvm, device, objects, want string
	}{
		{0x1b, "Y\n", "dev/sev", "sev-guest\n sev-snp-guest\n", "<nil>"},
		{0x0b, "Y\n", "dev/sev", "sev-snp-guest", "processor has no"},
		{0x1b, "N\n", "dev/sev", "sev-snp-guest", "sev_snp=1"},
		{0x1b, "Y\n", "dev/kvm", "sev-snp-guest", "ccp"},
		{0x1b, "Y\n", "dev/sev", "sev-guest", "QEMU 9.1"},
	} {
		s := Host{
			Root: fstest.MapFS{"sys/module/kvm_amd/parameters/sev_snp": {Data: []byte(c.kvm)}, c.device: {}},
			CPUID: func(leaf uint32) (uint32, uint32) {
				return map[uint32]uint32{0x80000000: 0x80000028, 0x8000001f: c.features}[leaf], 0x41b3
			},
			QEMUObjects: func() ([]byte, error) { return []byte(c.objects), nil },
		}.Detect()
		if !strings.Contains(fmt.Sprint(s.SNP), c.want) || s.TDX == nil || s.SNP == nil && (s.CBit != 51 || s.ReducedBits != 6) {
			t.Errorf("%+v: got %+v", c, s)
		}
	}
	if s := Detect(t.Context(), os.DevNull); s.SNP == nil || s.TDX == nil {
		t.Errorf("without QEMU: %+v", s)
	}
}

func TestCacheAsksOnceAndSharesOnlyWhatVerifies(t *testing.T) {
	chip, ctx, now := must(simulated.New(simulated.Options{Unmarked: true})), t.Context(), time.Unix(1e9, 0)
	e, other := must(chip.Attest(attest.Expected{})), must(must(chip.NewChip(simulated.Options{})).Attest(attest.Expected{}))
	old, list := must(chip.RevocationList(now.Add(-time.Hour), now, false)), must(chip.RevocationList(now, now.Add(time.Hour), true))
	var asked []string
	first := Cache{Dir: t.TempDir(), Chain: e.Certificates[1:], Get: func(_ context.Context, url string) ([]byte, error) {
		asked = append(asked, url)
		if strings.HasSuffix(url, "/Genoa/crl") {
			return list, nil
		}
		return e.Certificates[0], nil
	}}
	use := func(c Cache) {
		t.Helper()
		if !bytes.Equal(must(c.Certificates(ctx, e.Report))[0], e.Certificates[0]) || !bytes.Equal(must(c.RevocationList(ctx, "Genoa", now)), list) {
			t.Error("the cache returned other entries")
		}
	}
	use(first)
	use(first)
	if len(asked) != 2 || !strings.HasSuffix(asked[0], fmt.Sprintf("/Genoa/%x?blSPL=100&teeSPL=100&snpSPL=100&ucodeSPL=200", chip.Facts().Chip)) {
		t.Errorf("asked for %q", asked)
	}
	if _, err := first.Certificates(ctx, other.Report); err == nil {
		t.Error("another chip's certificate was accepted")
	}
	if _, err := first.RevocationList(ctx, "Genoa", now.Add(2*time.Hour)); err == nil {
		t.Error("an old list was returned")
	}
	second := Cache{Dir: t.TempDir(), Chain: first.Chain, Get: func(context.Context, string) ([]byte, error) { return nil, errors.New("offline") }}
	real := Cache{Dir: t.TempDir()}
	for _, entry := range append(must(first.Export()), old) {
		if err := second.Import(entry); err != nil || real.Import(entry) == nil {
			t.Errorf("only a cache with this root must take the entry: %v", err)
		}
	}
	use(second)
	if err := errors.Join(real.Import(testdata.VcekBytes), os.WriteFile(first.chipFile(chip.Facts()), []byte("damaged"), 0o600)); err != nil {
		t.Error(err)
	}
	use(first)
}

// statuses answers each request with the next status.
type statuses []int

func (s *statuses) RoundTrip(*http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.WriteHeader((*s)[0])
	*s = (*s)[1:]
	return w.Result(), nil
}

func TestGetterBacksOff(t *testing.T) {
	for seconds, answers := range map[time.Duration]statuses{0: {404}, 30: {429, 503, 200}, 150: {500, 500, 500, 500, 500}} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			_, err := NewGetter(&http.Client{Transport: &answers})(t.Context(), "https://amd.invalid/")
			if (err == nil) != (seconds == 30) || time.Since(start) != seconds*time.Second {
				t.Errorf("got %v after %v, want %d s", err, time.Since(start), seconds)
			}
		})
	}
}
