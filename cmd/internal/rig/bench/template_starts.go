package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// benchStarts starts a thousand VMs with new disks: nine in ten from a pack's template, the rest
// from the base's. A VM that falls back to booting counts as hung.
func benchStarts(ctx context.Context, e *env) (map[string]float64, error) {
	vm, err := benchVM(ctx, e)
	if err != nil {
		return nil, err
	}
	vm.DiskBytes = vmspec.MinDisk
	w := &startMode{name: "starts", cfg: vmhost.Config{Templates: "on"}, known: vm, from: vmspec.PackTemplate}
	tally := startTally{seen: map[string]bool{}}
	err = withModes(ctx, e, []*startMode{w}, func() error {
		w.manager.SetDeletedFunc(func(string, string) bool { return true })
		const starts = 1000
		var batch []vmspec.VM
		for i := 1; i <= starts; i++ {
			next := vm
			next.ID = fmt.Sprint("bench-", i)
			if i%10 == 0 {
				next.Lowers = vm.Lowers[len(vm.Lowers)-1:] // another pack
			}
			if batch = append(batch, next); len(batch) < min(runtime.NumCPU(), 4) && i%100 != 0 {
				continue
			}
			if err := tally.startBatch(ctx, w.manager, batch); err != nil {
				return err
			}
			batch = nil
			if i%100 == 0 {
				e.logf("thousand-starts: %d so far, %d from the base's template; the slowest agent after %.1f s", i, tally.ofBase, tally.slowest.Seconds())
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return map[string]float64{"thousand-starts-hung": float64(tally.hung), "thousand-starts-equal": float64(tally.equal)}, nil
}

type startTally struct {
	seen                map[string]bool
	hung, equal, ofBase int
	slowest             time.Duration
}

// startBatch replaces the running VMs with vms, and counts the results.
func (t *startTally) startBatch(ctx context.Context, m *vmhost.Manager, vms []vmspec.VM) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	list, err := syncAll(ctx, m, vms, func(s vmspec.Status) bool { return s.SSHHostKey != "" })
	if err != nil {
		return err
	}
	for _, s := range list {
		if s.Template == "" || s.Launches != 1 {
			t.hung++
		} else if s.Template == vmspec.BaseTemplate {
			t.ofBase++
		}
		t.slowest = max(t.slowest, s.AgentAt.Sub(s.StartedAt))
		values, err := identityOf(ctx, m, s.ID)
		if err != nil {
			return fmt.Errorf("%s: %w", s.ID, err)
		}
		for _, v := range append(values, s.SSHHostKey) {
			if t.seen[v] {
				t.equal++
			}
			t.seen[v] = true
		}
	}
	return nil
}

// identityOf reads a guest's machine ID (the agent's first random bytes), its boot ID, and a
// program's first random bytes.
func identityOf(ctx context.Context, m *vmhost.Manager, id string) ([]string, error) {
	const each = 32
	var out strings.Builder
	err := inGuest(ctx, m, id, &out, "head", "-q", "-c", fmt.Sprint(each), "/etc/machine-id", "/proc/sys/kernel/random/boot_id", "/dev/urandom")
	all := out.String()
	if err != nil || len(all) != 3*each {
		return nil, errors.Join(fmt.Errorf("head printed %q", all), err)
	}
	return []string{all[:each], all[each : 2*each], all[2*each:]}, nil
}
