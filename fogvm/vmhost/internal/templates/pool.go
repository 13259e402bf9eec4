package templates

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// All templates together may use 1/templateShare of the host's memory. Each counts with its
	// VM's full memory size; see template.
	templateShare = 8
	// templateReserve is the host memory that must stay available when a template is made. Below
	// half of it, unused templates are dropped.
	templateReserve = 1 << 30
	// templateDelay is how long a template must be needed before it is made. The VM that needs it
	// starts meanwhile, and a short-lived VM costs nothing.
	templateDelay = 20 * time.Second
	// templateRetry is the delay after a template's first failure. It doubles with each failure.
	templateRetry = time.Minute
)

// templateLinger is how long a template is kept after it was last needed. It covers the time
// between a node's claim and the replica's start, when the VM is neither expected nor desired.
var templateLinger = map[vmspec.Template]time.Duration{vmspec.BaseTemplate: time.Hour, vmspec.PackTemplate: 2 * time.Minute}

// Host is the machine on which a Pool keeps templates.
type Host interface {
	MakeTemplate(ctx context.Context, r Recipe) (*Template, error)
	// HostMemory is in bytes.
	HostMemory() (total, available uint64, err error)
	// TemplatesInUse returns the size of each template that a running VM uses, by ID. It includes
	// templates that the pool has dropped, and those of an earlier pool.
	TemplatesInUse() (map[string]uint64, error)
}

// Pool decides which templates a host keeps. They end with formd, because the next formd
// may run on another CPU, and QEMU does not detect all such differences.
type Pool struct {
	log  *slog.Logger
	host Host

	mu      sync.Mutex
	entries map[string]*poolEntry
}

type poolEntry struct {
	Recipe
	made      *Template // nil: there is none
	madeBytes int64     // its memory at first
	due       time.Time // the earliest time to make it
	wanted    time.Time // when a VM last needed it
	failures  int
	refused   bool // the lack of memory has been logged
}

// NewPool returns an empty Pool.
func NewPool(log *slog.Logger, host Host) *Pool {
	return &Pool{log: log, host: host, entries: map[string]*poolEntry{}}
}

// OpenFirst opens the first of these templates that exists, or returns nil. The caller closes it.
func (p *Pool) OpenFirst(recipes []Recipe) (*Template, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range recipes {
		if k := p.entries[r.Key]; k != nil && k.made != nil {
			return k.made.Duplicate()
		}
	}
	return nil, nil
}

// DropBroken drops a template from which a VM has failed to start, and delays its replacement.
func (p *Pool) DropBroken(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.entries {
		if k.made != nil && k.made.ID == id {
			p.dropTemplate(k, "a VM failed to start from it, and booted instead")
			k.recordFailure()
		}
	}
}

func (k *poolEntry) recordFailure() {
	k.due = time.Now().Add(templateRetry << min(k.failures, 10))
	k.failures++
}

// dropTemplate needs mu. VMs that started from the template keep their own handles on it.
func (p *Pool) dropTemplate(k *poolEntry, reason string) {
	if k.made == nil {
		return
	}
	p.log.Info("template dropped", append(k.logAttrs(), "reason", reason)...)
	if err := k.made.Close(); err != nil {
		p.log.Warn("cannot close a template", "err", err)
	}
	k.made = nil
}

// Close drops all templates.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.entries {
		p.dropTemplate(k, "the node stops")
	}
}

// UpdateTemplates drops unneeded templates, and makes the first wanted one that is due and fits. It
// abandons that one when isWanted returns false. Only one goroutine may call it.
func (p *Pool) UpdateTemplates(ctx context.Context, wanted []Recipe, isWanted func(kind string) bool) error {
	k, err := p.nextToMake(wanted)
	if k == nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for isWanted(k.Key) {
			if !wakeup.Sleep(ctx, time.Second) {
				return
			}
		}
	}()
	begin := time.Now()
	made, err := p.host.MakeTemplate(ctx, k.Recipe)
	switch {
	case err == nil:
		p.Put(k.Recipe, made)
		p.log.Info("template made", append(k.logAttrs(), "took", time.Since(begin).Round(time.Millisecond))...)
	case ctx.Err() == nil:
		p.mu.Lock()
		k.recordFailure()
		p.mu.Unlock()
		p.log.Warn("cannot make a template; VMs start without it", append(k.logAttrs(), "err", err)...)
	}
	return nil
}

// Put takes ownership of the template for a recipe that has none.
func (p *Pool) Put(r Recipe, made *Template) {
	p.mu.Lock()
	defer p.mu.Unlock()
	k := p.entries[r.Key]
	if k == nil {
		k = &poolEntry{Recipe: r, wanted: time.Now()}
		p.entries[r.Key] = k
	}
	k.made, k.madeBytes, k.refused = made, made.allocatedBytes(), false
}

// nextToMake returns the entry whose template should be made now, or nil.
func (p *Pool) nextToMake(wanted []Recipe) (*poolEntry, error) {
	p.mu.Lock()
	idle := len(wanted) == 0 && len(p.entries) == 0
	p.mu.Unlock()
	if idle {
		return nil, nil
	}
	total, available, err := p.host.HostMemory()
	if err != nil {
		return nil, err
	}
	used, err := p.host.TemplatesInUse()
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.setWanted(wanted, now)
	if available < templateReserve/2 {
		p.dropUnused(used, "the host is short of memory", func(*poolEntry) bool { return true })
	}
	p.dropUnused(used, "a VM has filled its holes, so a new one is smaller", func(k *poolEntry) bool {
		return k.made.allocatedBytes() > k.madeBytes+int64(k.VM.MemoryBytes/2)
	})
	for _, r := range wanted {
		k, size, limit := p.entries[r.Key], r.VM.MemoryBytes, total/templateShare
		if k.made != nil || now.Before(k.due) {
			continue
		}
		if size <= limit && p.reservedBytes(used)+size > limit {
			p.dropUnused(used, "another template needs its memory", func(o *poolEntry) bool { return o.wanted.Before(now) })
		}
		if p.reservedBytes(used)+size <= limit && available >= templateReserve+size {
			return k, nil
		}
		if !k.refused {
			k.refused = true
			p.log.Info("no memory for a template; VMs start without it", append(k.logAttrs(), "limit", limit, "taken", p.reservedBytes(used), "available", available)...)
		}
	}
	return nil, nil
}

// setWanted records the wanted recipes, and forgets others after templateLinger. It needs mu.
func (p *Pool) setWanted(wanted []Recipe, now time.Time) {
	for _, r := range wanted {
		if p.entries[r.Key] == nil {
			p.entries[r.Key] = &poolEntry{Recipe: r, due: now.Add(templateDelay)}
		}
		p.entries[r.Key].wanted = now
	}
	for name, k := range p.entries {
		lingers := k.made != nil && now.Sub(k.wanted) < templateLinger[k.Of]
		if k.wanted.Before(now) && !lingers {
			p.dropTemplate(k, "no VM here needs it")
			delete(p.entries, name)
		}
	}
}

// dropUnused drops the chosen templates that no VM uses. It needs mu.
func (p *Pool) dropUnused(used map[string]uint64, reason string, chosen func(*poolEntry) bool) {
	for _, k := range p.entries {
		if k.made != nil && used[k.made.ID] == 0 && chosen(k) {
			p.dropTemplate(k, reason)
		}
	}
}

// reservedBytes returns the size to which all templates on the host can grow. It needs mu.
func (p *Pool) reservedBytes(used map[string]uint64) (sum uint64) {
	for _, size := range used {
		sum += size
	}
	for _, k := range p.entries {
		if k.made != nil && used[k.made.ID] == 0 {
			sum += k.VM.MemoryBytes
		}
	}
	return sum
}

// UpdateInterval is the time between two calls of UpdateTemplates.
const UpdateInterval = 5 * time.Second
