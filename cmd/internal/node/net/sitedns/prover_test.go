package sitedns

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
)

var first, second = stmt.Key{1}, stmt.Key{2}

// zone is DNS for a Prover in virtual time.
type zone struct {
	mu      sync.Mutex
	texts   map[string][]string
	isDown  bool
	lookups int
}

func (z *zone) lookup(_ context.Context, name string) ([]string, error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.lookups++; z.isDown {
		return nil, errors.New("timeout")
	} else if z.texts[name] == nil {
		return nil, &net.DNSError{IsNotFound: true}
	}
	return z.texts[name], nil
}

func (z *zone) change(f func()) {
	z.mu.Lock()
	defer z.mu.Unlock()
	f()
}

func naming(owner stmt.Key) []string { return []string{domain.ProofKey + owner.String()} }

func (z *zone) startProver(t *testing.T, file string, claims map[stmt.Key][]string) *Prover {
	p := NewProver(Config{LookupTXT: z.lookup, File: file, OnChange: func() {}, Logger: slog.New(slog.DiscardHandler)})
	p.Set(claims)
	var running sync.WaitGroup
	running.Go(func() { p.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return p
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestTheNearestRecordNamesTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := &zone{texts: map[string][]string{
			"_formation.shop.test": naming(first), "_formation.blog.shop.test": naming(second), "_formation.typo.shop.test": {"owner=nobody"},
			"_formation.mail.shop.test": {"v=spf1 -all"}, "_formation.co.uk": naming(first),
		}}
		want := map[string]stmt.Key{"shop.test": first, "www.shop.test": first, "mail.shop.test": first, "blog.shop.test": second, "typo.shop.test": {}, "shop.co.uk": {}}
		var hosts []string
		for host := range want {
			hosts = append(hosts, host)
		}
		p := z.startProver(t, filepath.Join(t.TempDir(), "proofs"), map[stmt.Key][]string{first: hosts, second: hosts})
		pass(time.Minute)
		for host, owner := range want {
			for _, k := range []stmt.Key{first, second} {
				if err := p.Check(host, k); (err == nil) != (k == owner) {
					t.Errorf("%s for the owner %d: %v", host, k[0], err)
				}
			}
		}
	})
}

func TestAProofOutlastsAnOutageButNotItsRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z, file := &zone{texts: map[string][]string{"_formation.shop.test": naming(first)}}, filepath.Join(t.TempDir(), "proofs")
		p := z.startProver(t, file, map[stmt.Key][]string{first: {"shop.test"}})
		expect := func(when string, isProven bool) {
			t.Helper()
			if err := p.Check("shop.test", first); (err == nil) != isProven {
				t.Errorf("%s: %v", when, err)
			}
		}
		pass(time.Minute)
		expect("with the record", true)
		if err := NewProver(Config{File: file}).Check("shop.test", first); err != nil {
			t.Errorf("after a restart: %v", err)
		}
		z.change(func() { z.isDown = true })
		pass(23 * time.Hour)
		expect("during an outage", true)
		pass(2 * time.Hour)
		expect("after a day of errors", false)
		z.change(func() { z.isDown = false })
		pass(maxRetry + time.Minute)
		expect("after the outage", true)
		z.change(func() { clear(z.texts) })
		pass(provenInterval + time.Minute)
		expect("without the record", false)
	})
}

func TestManyClaimsNeitherFloodDNSNorDelayAnotherOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := &zone{texts: map[string][]string{"_formation.shop.test": naming(second)}}
		var many []string
		for n := range 128 {
			many = append(many, fmt.Sprintf("h%d.test", n))
		}
		p := z.startProver(t, filepath.Join(t.TempDir(), "proofs"), map[stmt.Key][]string{first: many, second: {"shop.test"}})
		pass(3 * time.Second)
		z.change(func() {
			if z.lookups > 4*lookupsPerSecond {
				t.Errorf("%d lookups in 3 s", z.lookups)
			}
		})
		if err := p.Check("shop.test", second); err != nil {
			t.Error(err)
		}
	})
}

func FuzzOwners(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		if owners, namesAny := parseOwners(append(naming(first), text)); !namesAny || len(owners) > 2 || !slices.Contains(owners, first) {
			t.Errorf("beside %q, a valid record gives %v, %t", text, owners, namesAny)
		}
	})
}
