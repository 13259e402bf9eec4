package vmhost

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/internal/durable"
)

// StopAll gracefully shuts down every VM in dir, a Manager's Config.Dir, and returns the IDs of
// those that were running. It is meant for a host's shutdown. No Manager may be running, because it
// would restart the VMs. A guest that exceeds its stop timeout is killed. Disks are kept.
// The key keepers stop last, and are not among the IDs.
func StopAll(ctx context.Context, dir string, log *slog.Logger) ([]string, error) {
	stopped, err := stopAllIn(ctx, dir, log)
	_, keepersErr := stopAllIn(ctx, filepath.Join(dir, KeyKeepersDir), log)
	return stopped, errors.Join(err, keepersErr)
}

func stopAllIn(ctx context.Context, dir string, log *slog.Logger) ([]string, error) {
	entries, err := durable.ReadDirIfExists(dir)
	if err != nil {
		return nil, fmt.Errorf("stop VMs: %w", err)
	}
	q := &qemuHypervisor{log: log}
	var mu sync.Mutex
	var stopped []string
	var failed []error
	// If all emulated guests shut down at once on a few cores, they would time out. A guest with a
	// long STOPTIMEOUT gives its turn up after a while, or the others could miss the host's shutdown.
	const longestTurn = 30 * time.Second
	var group sync.WaitGroup
	turns := make(chan struct{}, max(4, 2*runtime.NumCPU()))
	for _, e := range entries {
		if !e.IsDir() || !disks.IDPattern.MatchString(e.Name()) {
			continue
		}
		turns <- struct{}{}
		group.Go(func() {
			endTurn := sync.OnceFunc(func() { <-turns })
			defer endTurn()
			defer time.AfterFunc(longestTurn, endTurn).Stop()
			ran, err := q.stopFolder(ctx, filepath.Join(dir, e.Name()))
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed = append(failed, fmt.Errorf("stop VM %s: %w", e.Name(), err))
			} else if ran {
				stopped = append(stopped, e.Name())
			}
		})
	}
	group.Wait()
	return stopped, errors.Join(failed...)
}

// stopFolder stops the VM of one run directory; ran is false when there was none.
func (q *qemuHypervisor) stopFolder(ctx context.Context, dir string) (ran bool, err error) {
	if alive, err := rundir.IsShimAlive(dir); err != nil || !alive {
		return false, err
	}
	return true, q.handleOfRunning(dir).stop(ctx, false)
}
