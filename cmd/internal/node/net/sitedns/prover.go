// Package sitedns asks DNS about the names of sites for an ingress: where they lead, and who owns them.
//
// The owner of a host is the key in the TXT record _formation.HOST, or else in that of the nearest parent
// that has one. Guarantees:
//   - A proof is checked every hour. It ends when DNS names another owner or none, or after a day of errors.
//   - Proofs survive a restart.
//   - All owners together cause at most lookupsPerSecond TXT lookups, and they take turns.
//
// Not guaranteed: that an answer is authentic. DNSSEC is left to the resolver.
package sitedns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/publicsuffix"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	lookupsPerSecond = 10
	maxChecks        = 8 // at once
	maxParents       = 4 // that are asked about one host
	checkTimeout     = 20 * time.Second
	maxOwners        = 16 // that count in one record

	provenInterval = time.Hour
	errorGrace     = 24 * time.Hour
	// A host that lacks a proof is checked again after a tenth of the time for which it has, within these limits.
	minRetry, maxRetry = 2 * time.Second, 10 * time.Minute
)

// Config configures a Prover.
type Config struct {
	// LookupTXT returns a *net.DNSError with IsNotFound for a name without such records.
	LookupTXT func(ctx context.Context, name string) ([]string, error)
	File      string // keeps the proofs
	OnChange  func() // is called when Version has changed, and must not block
	Logger    *slog.Logger
}

// proof is the last answer of DNS about a host.
type proof struct {
	Record string     `json:"record"` // "" if there is none
	Owners []stmt.Key `json:"owners"`
	At     time.Time  `json:"at"`
}

type hostState struct {
	proof
	claimants []stmt.Key
	err       error         // of the last check
	lacking   time.Time     // since when a claimant lacks a proof, or checks fail
	checked   time.Time     // the end of the last check
	due       time.Time     // of the next check
	isBusy    bool          // a check is under way
	ended     chan struct{} // closed when the next check ends
}

// Prover keeps the proofs of the claimed hosts current. Use NewProver and Run.
type Prover struct {
	cfg     Config
	limiter *rate.Limiter
	wake    chan struct{}

	mu      sync.Mutex
	hosts   map[string]*hostState
	turns   map[stmt.Key]uint64 // the number of each owner's last check
	checks  uint64
	version uint64
}

// NewProver loads the stored proofs. If that fails, it logs the error and checks each host again.
func NewProver(c Config) *Prover {
	p := &Prover{cfg: c, limiter: rate.NewLimiter(lookupsPerSecond, lookupsPerSecond), wake: make(chan struct{}, 1), hosts: map[string]*hostState{}}
	var stored map[string]proof
	if err := jsonfile.ReadIfExists(c.File, &stored); err != nil {
		c.Logger.Warn("cannot read the proofs of own domains; asking DNS again", "file", c.File, "err", err)
	}
	for host, known := range stored {
		p.hosts[host] = &hostState{proof: known, ended: make(chan struct{})}
	}
	return p
}

// Set replaces the hosts that each owner needs a proof for.
func (p *Prover) Set(claims map[stmt.Key][]string) {
	claimants := map[string][]stmt.Key{}
	p.mu.Lock()
	defer p.mu.Unlock()
	hosts, turns := map[string]*hostState{}, map[stmt.Key]uint64{}
	for owner, list := range claims {
		turns[owner] = p.turns[owner]
		for _, host := range list {
			claimants[host] = append(claimants[host], owner)
		}
	}
	for host, owners := range claimants {
		h := cmp.Or(p.hosts[host], &hostState{ended: make(chan struct{})})
		if slices.ContainsFunc(owners, func(k stmt.Key) bool { return !slices.Contains(h.claimants, k) }) {
			h.due, h.lacking = h.checked.Add(minRetry), time.Time{}
		}
		h.claimants, hosts[host] = owners, h
	}
	p.hosts, p.turns = hosts, turns
	wakeup.Send(p.wake)
}

// Check returns nil if DNS names the owner of a host, and else the reason. It does not ask DNS.
func (p *Prover) Check(host string, owner stmt.Key) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch h := p.hosts[host]; {
	case h != nil && slices.Contains(h.Owners, owner):
		return nil
	case h != nil && h.err != nil:
		return h.err
	case h == nil || h.At.IsZero():
		return errors.New("the ingress has not looked up its TXT record yet")
	case h.Record != "":
		return fmt.Errorf("the TXT record %s names another owner", h.Record)
	}
	return fmt.Errorf("there is no TXT record %s", listProofNames(host)[0])
}

// Version rises whenever Check may answer differently.
func (p *Prover) Version() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.version
}

// Recheck checks a claimed host as soon as the limits allow, and waits for that until ctx ends.
func (p *Prover) Recheck(ctx context.Context, host string) {
	p.mu.Lock()
	h := p.hosts[host]
	if h == nil {
		p.mu.Unlock()
		return
	}
	h.due = h.checked.Add(minRetry)
	ended := h.ended
	p.mu.Unlock()
	wakeup.Send(p.wake)
	wakeup.Wait(ctx, ended)
}

// Run checks hosts until ctx ends.
func (p *Prover) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	slots := make(chan struct{}, maxChecks)
	for ctx.Err() == nil {
		if !wakeup.Put(ctx, slots, struct{}{}) {
			return
		}
		host, h, pause := p.claimNext()
		if h != nil {
			running.Go(func() {
				defer func() { <-slots }()
				found, err := p.findProof(ctx, host)
				if ctx.Err() == nil {
					p.recordCheck(h, found, err)
				}
			})
			continue
		}
		<-slots
		wakeup.WaitEither(ctx, p.wake, time.After(pause))
	}
}

// claimNext returns a due host of the owner who has waited longest, or else the time until one is due.
func (p *Prover) claimNext() (host string, next *hostState, pause time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var turn stmt.Key
	pause = provenInterval
	for name, h := range p.hosts {
		if h.isBusy {
			continue
		}
		if wait := time.Until(h.due); wait > 0 {
			pause = min(pause, wait)
			continue
		}
		for _, owner := range h.claimants {
			if next == nil || cmp.Or(cmp.Compare(p.turns[owner], p.turns[turn]), h.due.Compare(next.due)) < 0 {
				host, next, turn = name, h, owner
			}
		}
	}
	if next != nil {
		p.checks++
		next.isBusy, p.turns[turn] = true, p.checks
	}
	return host, next, pause
}

func (p *Prover) findProof(ctx context.Context, host string) (proof, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	for _, name := range listProofNames(host) {
		if err := p.limiter.Wait(ctx); err != nil {
			return proof{}, err
		}
		texts, err := p.cfg.LookupTXT(ctx, name)
		if err != nil && !isNotFound(err) {
			return proof{}, fmt.Errorf("cannot look up the TXT record %s: %w", name, err)
		}
		if owners, namesAny := parseOwners(texts); namesAny {
			return proof{name, owners, time.Now()}, nil
		}
	}
	return proof{At: time.Now()}, nil
}

func isNotFound(err error) bool {
	failure, ok := errors.AsType[*net.DNSError](err)
	return ok && failure.IsNotFound
}

// listProofNames returns the records that may name a host's owner, nearest first. None belongs to a public suffix.
func listProofNames(host string) []string {
	host = strings.TrimPrefix(host, domain.Wildcard)
	out := []string{domain.ProofPrefix + host}
	top, err := publicsuffix.EffectiveTLDPlusOne(host)
	for err == nil && host != top && len(out) <= maxParents {
		_, host, _ = strings.Cut(host, ".")
		out = append(out, domain.ProofPrefix+host)
	}
	return out
}

// parseOwners skips the texts of other uses, which a wildcard may cause. An invalid key counts as an owner who
// is nobody, so that a mistake never gives a host to the owner of its parent.
func parseOwners(texts []string) (owners []stmt.Key, namesAny bool) {
	for _, text := range texts {
		word, ok := strings.CutPrefix(strings.Trim(text, `" `), domain.ProofKey) // some providers store the quotes
		if k, err := stmt.ParseKey(word); ok && err == nil {
			owners = append(owners, k)
		}
		namesAny = namesAny || ok
	}
	slices.SortFunc(owners, stmt.Key.Compare)
	return owners[:min(len(owners), maxOwners)], namesAny
}

func (p *Prover) recordCheck(h *hostState, found proof, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before, failedBefore, now := h.proof, h.err != nil, time.Now()
	h.err = err
	if err == nil {
		h.proof = found
	} else if now.Sub(h.At) >= errorGrace {
		h.proof = proof{}
	}
	if err == nil && !slices.ContainsFunc(h.claimants, func(k stmt.Key) bool { return !slices.Contains(h.Owners, k) }) {
		h.due, h.lacking = now.Add(provenInterval), time.Time{}
	} else {
		h.lacking = cmp.Or(h.lacking, now)
		h.due = now.Add(min(max(now.Sub(h.lacking)/10, minRetry), maxRetry))
	}
	hasNewOwners := !slices.Equal(before.Owners, h.Owners)
	// A stored time may be an hour old, so that frequent checks cause no writes.
	if hasNewOwners || len(h.Owners) > 0 && !before.At.Truncate(provenInterval).Equal(h.At.Truncate(provenInterval)) {
		if err := p.saveProofs(); err != nil {
			p.cfg.Logger.Warn("cannot store the proofs of own domains", "err", err)
		}
	}
	if hasNewOwners || before.Record != h.Record || before.At.IsZero() != h.At.IsZero() || failedBefore != (err != nil) {
		p.version++
		p.cfg.OnChange()
	}
	close(h.ended)
	h.checked, h.isBusy, h.ended = now, false, make(chan struct{})
	wakeup.Send(p.wake)
}

// saveProofs needs p.mu.
func (p *Prover) saveProofs() error {
	proofs := map[string]proof{}
	for host, h := range p.hosts {
		if len(h.Owners) > 0 {
			proofs[host] = h.proof
		}
	}
	if err := os.MkdirAll(filepath.Dir(p.cfg.File), 0o700); err != nil {
		return err
	}
	return jsonfile.Write(p.cfg.File, proofs)
}
