package ingress

import (
	"fmt"
	"maps"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/internal/jsonfile"
)

// A certificate authority limits the new names per domain and week, across all accounts; Let's
// Encrypt allows 50. MaxNamesPerOwner is the weekly limit for one owner. After maxEagerNames new names, a
// certificate is ordered only when a client needs it: each app has several names, and people
// usually use one.
const (
	MaxNamesPerOwner = 20
	maxEagerNames    = 25
	budgetPeriod     = 7 * 24 * time.Hour
)

const budgetFile = "orders.json"

// nameBudget records when each new name was ordered, by owner and name.
type nameBudget map[string]map[string]time.Time

// openBudget loads the budget from dir. A missing file means an empty budget.
func openBudget(dir string) (nameBudget, error) {
	b := nameBudget{}
	if err := jsonfile.ReadIfExists(filepath.Join(dir, budgetFile), &b); err != nil {
		return nil, fmt.Errorf("read %s: %w", filepath.Join(dir, budgetFile), err)
	}
	return b, nil
}

// trySpend records a new name, or returns false at its owner's limit. The owner "" has no limit.
func (b nameBudget) trySpend(owner, name string, now time.Time) bool {
	b.pruneAndCount(now)
	names := b[owner]
	if _, again := names[name]; !again && owner != "" && len(names) >= MaxNamesPerOwner {
		return false
	}
	if names == nil {
		names = map[string]time.Time{}
		b[owner] = names
	}
	names[name] = now
	return true
}

// pruneAndCount removes names older than a week, and counts the rest.
func (b nameBudget) pruneAndCount(now time.Time) (n int) {
	for _, names := range b {
		maps.DeleteFunc(names, func(_ string, at time.Time) bool { return now.Sub(at) >= budgetPeriod })
		n += len(names)
	}
	return n
}

// spendBudget records a new name on disk before its certificate is ordered.
func (c *Certificates) spendBudget(name string, asked bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !asked && c.budget.pruneAndCount(time.Now()) >= maxEagerNames {
		return errOrderDeferred
	}
	return c.recordName(c.wanted[name], name)
}

// recordName spends an owner's budget. The caller holds c.mu.
func (c *Certificates) recordName(owner, name string) error {
	if !c.budget.trySpend(owner, name, time.Now()) {
		return fmt.Errorf("%w: %d are allowed", ErrTooManyNames, MaxNamesPerOwner)
	}
	if err := jsonfile.Write(filepath.Join(c.cfg.Dir, budgetFile), c.budget); err != nil {
		return fmt.Errorf("record the certificate order: %w", err)
	}
	return nil
}
