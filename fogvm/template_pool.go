package fogvm

import (
	"context"
	"log/slog"
	"sync"
	"time"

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
var templateLinger = map[Template]time.Duration{BaseTemplate: time.Hour, PackTemplate: 2 * time.Minute}

type templateHost interface {
	makeTemplate(ctx context.Context, r templateRecipe) (*template, error)
	// hostMemory is in bytes.
	hostMemory() (total, available uint64, err error)
	// templatesInUse returns the size of each template that a running VM uses, by ID. It includes
	// templates that the pool has dropped, and those of an earlier pool.
	templatesInUse() (map[string]uint64, error)
}

// templatePool decides which templates a host keeps. They end with formd, because the next formd
// may run on another CPU, and QEMU does not detect all such differences.
type templatePool struct {
	log  *slog.Logger
	host templateHost

	mu      sync.Mutex
	entries map[string]*poolEntry
}

type poolEntry struct {
	templateRecipe
	made     *template // nil: there is none
	due      time.Time // the earliest time to make it
	wanted   time.Time // when a VM last needed it
	failures int
	refused  bool // the lack of memory has been logged
}

func newTemplatePool(log *slog.Logger, host templateHost) *templatePool {
	return &templatePool{log: log, host: host, entries: map[string]*poolEntry{}}
}

// openFirst opens the first of these templates that exists, or returns nil. The caller closes it.
func (p *templatePool) openFirst(recipes []templateRecipe) (*template, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range recipes {
		if k := p.entries[r.key]; k != nil && k.made != nil {
			return k.made.duplicate()
		}
	}
	return nil, nil
}

func (p *templatePool) dropBroken(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.entries {
		if k.made != nil && k.made.id == id {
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
func (p *templatePool) dropTemplate(k *poolEntry, reason string) {
	if k.made == nil {
		return
	}
	p.log.Info("template dropped", append(k.logAttrs(), "reason", reason)...)
	if err := k.made.close(); err != nil {
		p.log.Warn("cannot close a template", "err", err)
	}
	k.made = nil
}

func (r templateRecipe) logAttrs() []any {
	out := []any{"of", r.of, "vcpu", r.vm.VCPU, "memory", r.vm.MemoryBytes}
	if r.vm.Pack != "" {
		out = append(out, "pack", r.vm.Pack)
	}
	return out
}

func (p *templatePool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.entries {
		p.dropTemplate(k, "the node stops")
	}
}

// updateTemplates drops unneeded templates, and makes the first wanted one that is due and fits. It
// abandons that one when isWanted returns false. Only one goroutine may call it.
func (p *templatePool) updateTemplates(ctx context.Context, wanted []templateRecipe, isWanted func(kind string) bool) error {
	k, err := p.nextToMake(wanted)
	if k == nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for isWanted(k.key) {
			if !wakeup.Sleep(ctx, time.Second) {
				return
			}
		}
	}()
	begin := time.Now()
	made, err := p.host.makeTemplate(ctx, k.templateRecipe)
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case err == nil:
		k.made, k.refused = made, false
		p.log.Info("template made", append(k.logAttrs(), "took", time.Since(begin).Round(time.Millisecond))...)
	case ctx.Err() == nil:
		k.recordFailure()
		p.log.Warn("cannot make a template; VMs start without it", append(k.logAttrs(), "err", err)...)
	}
	return nil
}

// nextToMake returns the entry whose template should be made now, or nil.
func (p *templatePool) nextToMake(wanted []templateRecipe) (*poolEntry, error) {
	p.mu.Lock()
	idle := len(wanted) == 0 && len(p.entries) == 0
	p.mu.Unlock()
	if idle {
		return nil, nil
	}
	total, available, err := p.host.hostMemory()
	if err != nil {
		return nil, err
	}
	used, err := p.host.templatesInUse()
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
	for _, r := range wanted {
		k, size, limit := p.entries[r.key], r.vm.MemoryBytes, total/templateShare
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
func (p *templatePool) setWanted(wanted []templateRecipe, now time.Time) {
	for _, r := range wanted {
		if p.entries[r.key] == nil {
			p.entries[r.key] = &poolEntry{templateRecipe: r, due: now.Add(templateDelay)}
		}
		p.entries[r.key].wanted = now
	}
	for name, k := range p.entries {
		lingers := k.made != nil && now.Sub(k.wanted) < templateLinger[k.of]
		if k.wanted.Before(now) && !lingers {
			p.dropTemplate(k, "no VM here needs it")
			delete(p.entries, name)
		}
	}
}

// dropUnused drops the chosen templates that no VM uses. It needs mu.
func (p *templatePool) dropUnused(used map[string]uint64, reason string, chosen func(*poolEntry) bool) {
	for _, k := range p.entries {
		if k.made != nil && used[k.made.id] == 0 && chosen(k) {
			p.dropTemplate(k, reason)
		}
	}
}

// reservedBytes returns the size to which all templates on the host can grow. It needs mu.
func (p *templatePool) reservedBytes(used map[string]uint64) (sum uint64) {
	for _, size := range used {
		sum += size
	}
	for _, k := range p.entries {
		if k.made != nil && used[k.made.id] == 0 {
			sum += k.vm.MemoryBytes
		}
	}
	return sum
}
