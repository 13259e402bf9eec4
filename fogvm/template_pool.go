package fogvm

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// templateShare: all templates together may take one part in so many of the host's memory.
	// Each counts with its machine's whole memory: see template.
	templateShare = 8
	// templateRest is what must stay available of the host's memory when a template is made.
	// Below half of it, the templates that no machine uses are dropped.
	templateRest = 1 << 30
	// templateDelay is how long a kind is wanted before its template is made. The machine that
	// asks for it starts meanwhile, and one that is gone by then costs nothing.
	templateDelay = 20 * time.Second
	// templateRetry is the wait after a kind's first failure; it doubles with each.
	templateRetry = time.Minute
)

// templateLinger is how long a template outlasts the last machine that may need it. Between a
// node's claim of a replica and its start, the machine is neither expected nor wanted.
var templateLinger = map[Template]time.Duration{BaseTemplate: time.Hour, PackTemplate: 2 * time.Minute}

// templateHost is what a templatePool needs of its machine.
type templateHost interface {
	makeTemplate(ctx context.Context, r recipe) (*template, error)
	// hostMemory is in bytes.
	hostMemory() (total, available uint64, err error)
	// templatesInUse gives the size of each template that a running machine holds, by ID.
	// That includes templates that the pool has dropped, and those of an earlier pool.
	templatesInUse() (map[string]uint64, error)
}

// templatePool decides which templates a host has. They end with formd: the next one may run
// on another processor, and QEMU accepts some such differences without an error.
type templatePool struct {
	log  *slog.Logger
	host templateHost

	mu    sync.Mutex
	kinds map[string]*pooled
}

// pooled is what the pool knows of one kind.
type pooled struct {
	recipe
	made     *template // nil: there is none
	due      time.Time // the earliest time to make it
	wanted   time.Time // when a machine last needed it
	failures int
	refused  bool // the log has said that there is no memory for it
}

func newTemplatePool(log *slog.Logger, host templateHost) *templatePool {
	return &templatePool{log: log, host: host, kinds: map[string]*pooled{}}
}

// take opens the first of these templates that is there; nil: none is. The caller closes it.
func (p *templatePool) take(recipes []recipe) (*template, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range recipes {
		if k := p.kinds[r.kind]; k != nil && k.made != nil {
			return k.made.open()
		}
	}
	return nil, nil
}

// distrust drops a template from which a machine did not start.
func (p *templatePool) distrust(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.kinds {
		if k.made != nil && k.made.id == id {
			p.drop(k, "a machine did not start from it, and booted")
			k.failed()
		}
	}
}

func (k *pooled) failed() {
	k.due = time.Now().Add(templateRetry << min(k.failures, 10))
	k.failures++
}

// drop needs mu. Machines that started from the template keep their own hold on it.
func (p *templatePool) drop(k *pooled, reason string) {
	if k.made == nil {
		return
	}
	p.log.Info("template dropped", append(k.attributes(), "reason", reason)...)
	if err := k.made.close(); err != nil {
		p.log.Warn("close a template", "error", err)
	}
	k.made = nil
}

func (r recipe) attributes() []any {
	out := []any{"of", r.of, "vcpu", r.vm.VCPU, "memory", r.vm.MemoryBytes}
	if r.vm.Pack != "" {
		out = append(out, "pack", r.vm.Pack)
	}
	return out
}

func (p *templatePool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.kinds {
		p.drop(k, "the node stops")
	}
}

// tend drops the templates that are not wanted any more, and makes the first wanted one that
// is due and fits. It gives that one up when isWanted says no. One goroutine calls it.
func (p *templatePool) tend(ctx context.Context, wanted []recipe, isWanted func(kind string) bool) error {
	k, err := p.next(wanted)
	if k == nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for isWanted(k.kind) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
		}
	}()
	begin := time.Now()
	made, err := p.host.makeTemplate(ctx, k.recipe)
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case err == nil:
		k.made, k.refused = made, false
		p.log.Info("template made", append(k.attributes(), "took", time.Since(begin).Round(time.Millisecond))...)
	case ctx.Err() == nil:
		k.failed()
		p.log.Warn("a template cannot be made; machines start without it", append(k.attributes(), "error", err)...)
	}
	return nil
}

// next is the kind whose template is to be made now, or nil.
func (p *templatePool) next(wanted []recipe) (*pooled, error) {
	p.mu.Lock()
	idle := len(wanted) == 0 && len(p.kinds) == 0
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
	p.want(wanted, now)
	if available < templateRest/2 {
		p.dropUnused(used, "the host is short of memory", func(*pooled) bool { return true })
	}
	for _, r := range wanted {
		k, size, limit := p.kinds[r.kind], r.vm.MemoryBytes, total/templateShare
		if k.made != nil || now.Before(k.due) {
			continue
		}
		if size <= limit && p.bytes(used)+size > limit {
			p.dropUnused(used, "another template needs its memory", func(o *pooled) bool { return o.wanted.Before(now) })
		}
		if p.bytes(used)+size <= limit && available >= templateRest+size {
			return k, nil
		}
		if !k.refused {
			k.refused = true
			p.log.Info("no memory for a template; machines start without it", append(k.attributes(), "limit", limit, "taken", p.bytes(used), "available", available)...)
		}
	}
	return nil, nil
}

// want takes note of the wanted kinds, and forgets the others. It needs mu.
func (p *templatePool) want(wanted []recipe, now time.Time) {
	for _, r := range wanted {
		if p.kinds[r.kind] == nil {
			p.kinds[r.kind] = &pooled{recipe: r, due: now.Add(templateDelay)}
		}
		p.kinds[r.kind].wanted = now
	}
	for name, k := range p.kinds {
		lingers := k.made != nil && now.Sub(k.wanted) < templateLinger[k.of]
		if k.wanted.Before(now) && !lingers {
			p.drop(k, "no machine here needs it")
			delete(p.kinds, name)
		}
	}
}

// dropUnused drops those chosen templates whose memory no machine holds. It needs mu.
func (p *templatePool) dropUnused(used map[string]uint64, reason string, chosen func(*pooled) bool) {
	for _, k := range p.kinds {
		if k.made != nil && used[k.made.id] == 0 && chosen(k) {
			p.drop(k, reason)
		}
	}
}

// bytes is how large all templates on the host can become together. It needs mu.
func (p *templatePool) bytes(used map[string]uint64) (sum uint64) {
	for _, size := range used {
		sum += size
	}
	for _, k := range p.kinds {
		if k.made != nil && used[k.made.id] == 0 {
			sum += k.vm.MemoryBytes
		}
	}
	return sum
}
