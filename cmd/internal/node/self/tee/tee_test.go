package tee

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/hardware"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/run"
)

func TestANodeSimulatesOnlyIfItsOperatorAsks(t *testing.T) {
	noSNP, noTDX := errors.New("no /dev/sev"), errors.New("no TDX")
	amd, intel, plain := &hardware.Support{TDX: noTDX, CBit: 51}, &hardware.Support{SNP: noSNP}, &hardware.Support{SNP: noSNP, TDX: noTDX}
	for _, c := range []struct {
		setting    string
		host       *hardware.Support // nil: it must not be examined
		kind, says string
	}{
		{"auto", amd, nodelabel.TEESNP, "under AMD SEV-SNP"},
		{"auto", intel, "", "TDX is not built"},
		{"auto", plain, "", "no confidential guests: no /dev/sev"},
		{nodelabel.TEESNP, amd, nodelabel.TEESNP, "under AMD SEV-SNP"},
		{nodelabel.TEESimulated, nil, nodelabel.TEESimulated, "UNPROTECTED"},
		{"off", nil, "", "tee is off"},
	} {
		got, err := Choose(c.setting, func() hardware.Support { return *c.host })
		var labels map[string]string
		if c.kind != "" {
			labels = map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: c.kind}
		}
		if err != nil || got.Kind != c.kind || !strings.Contains(got.Describe(), c.says) || !maps.Equal(got.Labels(), labels) || (got.CBit == 51) != (c.host == amd) {
			t.Errorf("%s on %+v: %+v, %v", c.setting, c.host, got, err)
		}
	}
	if _, err := Choose(nodelabel.TEESNP, func() hardware.Support { return *plain }); !errors.Is(err, noSNP) {
		t.Errorf("SEV-SNP on a host without it: %v", err)
	}
}

// offline returns an Attester that has no way to AMD.
func offline(t *testing.T, dir string) *Attester {
	a := NewAttester(dir, "")
	a.Cache.Get = func(_ context.Context, url string) ([]byte, error) {
		t.Errorf("the node asks for %s", url)
		return nil, errors.New("offline")
	}
	return a
}

func TestTheSimulatedChipAttestsTheLaunchAndOutlastsARestart(t *testing.T) {
	w, dir := custodytest.New(t, run.ConfidentialOn), filepath.Join(t.TempDir(), "tee")
	host, guest := w.ReplicaHost("n1", 0), custody.Evidence{GuestKey: custodytest.Key("guest")}
	launch := &vmspec.Confidential{Simulated: true, Boot: host.Boot, Start: host.Start}
	measurement, err := host.Boot.Measurement()
	w.Must(err)
	var chips [][]byte
	for range 2 {
		a := offline(t, dir)
		e, err := a.Attest(t.Context(), launch, guest)
		w.Must(err)
		facts, err := attest.VerifySNP(e, custody.ConditionsOf(custody.NewGrant(1_800_000_000, true)),
			attest.Expected{Measurement: measurement, HostData: host.HostData, ReportData: custody.ReportData(guest.GuestKey)})
		w.Must(err)
		if !attest.IsSimulated(e) {
			t.Error("the evidence passes for real")
		}
		chips = append(chips, facts.Chip[:])
		guest.Report, guest.Certificates = e.Report, e.Certificates
		if lists, err := a.RevocationLists(t.Context(), []custody.Request{{Evidence: guest}, {}}, time.Now()); lists != nil || err != nil {
			t.Errorf("%d lists, %v", len(lists), err)
		}
	}
	if !bytes.Equal(chips[0], chips[1]) {
		t.Error("a restart has changed the chip")
	}
	file := filepath.Join(dir, "simulated.pem")
	w.Must(os.WriteFile(file, []byte("damaged"), 0o600))
	if _, err := offline(t, dir).Attest(t.Context(), launch, guest); err == nil || !strings.Contains(err.Error(), "delete "+file) {
		t.Errorf("with a damaged file: %v", err)
	}
}

func TestRealEvidenceGetsItsCertificateFromTheMirrorOnce(t *testing.T) {
	w := custodytest.New(t, run.ConfidentialOn)
	guest := w.Launch(w.ReplicaHost("n1", 0)).Request.Evidence
	var asked atomic.Int32
	mirror := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.URL.Path != fmt.Sprintf("/amd/vcek/v1/Genoa/%x", w.Processor.Facts().Chip) || !r.URL.Query().Has("snpSPL") {
			http.NotFound(rw, r)
			return
		}
		_, _ = rw.Write(guest.Certificates[0]) // the node notices a part
	}))
	defer mirror.Close()
	a := NewAttester(t.TempDir(), mirror.URL+"/amd/")
	a.Cache.Chain = guest.Certificates[1:]
	for range 2 {
		e, err := a.Attest(t.Context(), &vmspec.Confidential{}, custody.Evidence{Report: guest.Report})
		w.Must(err)
		if !bytes.Equal(e.Report, guest.Report) || !bytes.Equal(e.Certificates[0], guest.Certificates[0]) || asked.Load() != 1 {
			t.Errorf("other evidence than the guest's, or %d requests", asked.Load())
		}
	}
}

func TestAnOutageOfAMDDelaysRevocationListsOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, a, start := custodytest.New(t, run.ConfidentialOn), offline(t, t.TempDir()), time.Now()
		guests := []custody.Request{w.Launch(w.ReplicaHost("n1", 0)).Request, w.Launch(w.KeeperHost("n1")).Request}
		a.Cache.Chain, a.Cache.Get = guests[0].Evidence.Certificates[1:], func(ctx context.Context, _ string) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		if lists, err := a.RevocationLists(t.Context(), guests, start); lists != nil || err == nil || time.Since(start) != revocationTimeout {
			t.Errorf("%d lists after %s: %v", len(lists), time.Since(start), err)
		}
		list, err := w.Processor.RevocationList(start, start.Add(time.Hour), false)
		w.Must(err)
		a.Cache.Get = func(context.Context, string) ([]byte, error) { return list, nil }
		if lists, err := a.RevocationLists(t.Context(), guests, start); err != nil || len(lists) != 1 || !bytes.Equal(lists[0], list) {
			t.Errorf("%d lists for two guests of one family: %v", len(lists), err)
		}
	})
}
