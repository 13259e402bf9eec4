package templates

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// poolRig is a pool on a host with room for three templates of 1 GiB.
type poolRig struct {
	*Pool
	t         *testing.T
	available uint64
	used      map[string]uint64
	failure   error
	tries     int
	endless   bool // making a template never finishes
}

func (r *poolRig) MakeTemplate(ctx context.Context, of Recipe) (*Template, error) {
	if r.endless {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if r.tries++; r.failure != nil {
		return nil, r.failure
	}
	memory, err1 := memfile.New("template", 0)
	devices, err2 := memfile.New("template", 0)
	return &Template{ID: of.Key, Of: of.Of, Memory: memory, Devices: devices}, errors.Join(err1, err2)
}

func (r *poolRig) HostMemory() (total, available uint64, err error) {
	return 3 * templateShare << 30, r.available, nil
}

func (r *poolRig) TemplatesInUse() (map[string]uint64, error) { return r.used, nil }

// recipesNamed makes a recipe for each word: a base template for "base", else a pack template.
func recipesNamed(kinds string) (out []Recipe) {
	for _, kind := range strings.Fields(kinds) {
		r := Recipe{Key: kind, Of: vmspec.PackTemplate, VM: vmspec.VM{MemoryBytes: 1 << 30}}
		if kind == "base" {
			r.Of = vmspec.BaseTemplate
		}
		out = append(out, r)
	}
	return out
}

// after requests the wanted templates for d, and then checks which exist.
func (r *poolRig) after(d time.Duration, wanted, want string) {
	r.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(UpdateInterval) {
		if err := r.UpdateTemplates(r.t.Context(), recipesNamed(wanted), func(string) bool { return time.Now().Before(end) }); err != nil {
			r.t.Fatal(err)
		}
	}
	var there []string
	for _, kind := range strings.Fields("base a b c d") {
		if k := r.entries[kind]; k != nil && k.made != nil {
			there = append(there, kind)
		}
	}
	if got := strings.Join(there, " "); got != want {
		r.t.Errorf("after requesting %q for %s, the pool has the templates %q, want %q", wanted, d, got, want)
	}
}

func TestTemplatePool(t *testing.T) {
	for name, test := range map[string]func(*testing.T, *poolRig){
		"no template is made for a short-lived VM": func(_ *testing.T, r *poolRig) {
			r.after(templateDelay/2, "base a", "")
			r.after(time.Minute, "", "")
		},
		"an unused pack template expires before a base template": func(_ *testing.T, r *poolRig) {
			r.after(time.Minute, "base a", "base a")
			r.after(time.Minute, "", "base a")
			r.after(2*time.Minute, "", "base")
			r.after(time.Hour, "", "")
		},
		"cancelling an unwanted template does not count as a failure": func(_ *testing.T, r *poolRig) {
			r.endless = true
			r.after(time.Minute, "a", "")
			r.endless = false
			r.after(UpdateInterval, "a", "a")
		},
		"wanted templates do not evict each other": func(t *testing.T, r *poolRig) {
			r.after(time.Minute, "base a b c", "base a b")
			r.after(time.Hour, "d c b a base", "base a b")
			if r.tries != 3 {
				t.Errorf("%d were made", r.tries)
			}
		},
		"an unwanted template is evicted for a wanted one": func(_ *testing.T, r *poolRig) {
			r.after(time.Minute, "base a b", "base a b")
			r.after(time.Minute, "a b c", "a b c")
		},
		"templates that only running VMs use count towards the limit": func(_ *testing.T, r *poolRig) {
			r.used = map[string]uint64{"of an earlier formd": 1 << 30}
			r.after(time.Minute, "base a b", "base a")
			r.used = map[string]uint64{"a": 1 << 30}
			r.after(time.Minute, "base a b", "base a b")
		},
		"unused templates are dropped while the host is short of memory": func(_ *testing.T, r *poolRig) {
			r.after(time.Minute, "base a", "base a")
			r.used, r.available = map[string]uint64{"a": 1 << 30}, 100<<20
			r.after(time.Minute, "base a", "a")
			r.available = 8 << 30
			r.after(time.Minute, "base a", "base a")
		},
		"a template that a moved VM has filled is made again": func(t *testing.T, r *poolRig) {
			r.after(time.Minute, "a", "a")
			k := r.entries["a"]
			k.VM.MemoryBytes, r.used = 1<<20, map[string]uint64{"a": 1 << 20}
			if _, err := k.made.Memory.Write(make([]byte, 1<<20)); err != nil {
				t.Fatal(err)
			}
			r.after(time.Minute, "a", "a")
			whileUsed := r.tries
			r.used = nil
			r.after(time.Minute, "a", "a")
			if whileUsed != 1 || r.tries != 2 {
				t.Errorf("%d were made while a VM used it, and %d in all", whileUsed, r.tries)
			}
		},
		"a failing template is retried with backoff": func(t *testing.T, r *poolRig) {
			r.failure = errors.New("no QEMU")
			r.after(time.Hour, "a", "")
			if r.tries != 6 {
				t.Errorf("%d attempts in an hour, want 6", r.tries)
			}
			r.failure = nil
			r.after(time.Hour, "a", "a")
		},
		"a broken template is rebuilt, and open handles stay valid": func(t *testing.T, r *poolRig) {
			r.after(time.Minute, "base a", "base a")
			taken, err := r.OpenFirst(recipesNamed("b a base"))
			if err != nil || taken.ID != "a" {
				t.Fatalf("took %+v, %v", taken, err)
			}
			r.DropBroken("a")
			r.after(templateRetry/2, "base a", "base")
			r.after(templateRetry, "base a", "base a")
			if err := taken.Close(); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &poolRig{t: t, available: 8 << 30}
				r.Pool = NewPool(slog.New(slog.DiscardHandler), r)
				defer r.Close()
				test(t, r)
			})
		})
	}
}
