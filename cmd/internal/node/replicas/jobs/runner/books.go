package runner

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/jsonfile"
)

// An instance's folder has the ledgers of its jobs in one file, and a file for the output of each run.
const (
	bookFile     = "ledgers.json"
	outputSuffix = ".output"
	// keepIdle is how long a node keeps the folder after it has last taken part in the jobs.
	keepIdle = 30 * 24 * time.Hour
)

// book has the ledgers of one instance.
type book struct {
	requests *rate.Limiter

	mu      sync.Mutex
	ledgers map[string]ledger.Ledger // by job
	isDirty bool                     // the file is older
	used    time.Time
}

func (r *Runner) findBook(instance string) *book {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.books[instance] == nil {
		r.books[instance] = &book{requests: rate.NewLimiter(50, 2000), ledgers: map[string]ledger.Ledger{}, used: time.Now()}
	}
	return r.books[instance]
}

func (r *Runner) loadBooks() error {
	folders, err := os.ReadDir(r.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, folder := range folders {
		var ledgers map[string]ledger.Ledger
		b := r.findBook(folder.Name())
		if err := jsonfile.Read(filepath.Join(r.cfg.Dir, folder.Name(), bookFile), &ledgers); err != nil {
			// the witnesses have them too, and a job without any ledger counts as new
			r.cfg.Logger.Warn("cannot read the runs of an instance's jobs", "instance", folder.Name(), "err", err)
			continue
		}
		maps.Copy(b.ledgers, ledgers)
	}
	return nil
}

func (r *Runner) readLedger(instance, job string) ledger.Ledger {
	b := r.findBook(instance)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledgers[job]
}

// updateLedger changes a ledger. Without an error, the result is on the disk.
func (r *Runner) updateLedger(i Instance, job string, change func(ledger.Ledger) ledger.Ledger) (ledger.Ledger, error) {
	b := r.findBook(i.Spec.ID)
	b.mu.Lock()
	defer b.mu.Unlock()
	l := change(b.ledgers[job])
	b.isDirty, b.used = b.isDirty || !l.Equal(b.ledgers[job]), time.Now()
	if b.ledgers[job] = l; !b.isDirty {
		return l, nil
	}
	err := r.writeFile(i.Spec.ID, bookFile, b.ledgers)
	b.isDirty = err != nil
	if err != nil {
		return l, fmt.Errorf("its node cannot record runs: %w", err)
	}
	return l, nil
}

func (r *Runner) writeFile(instance, name string, v any) error {
	dir := filepath.Join(r.cfg.Dir, instance)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return jsonfile.Write(filepath.Join(dir, name), v)
}

func (r *Runner) saveOutput(instance, run string, a guestwire.JobAnswer) error {
	return r.writeFile(instance, run+outputSuffix, api.JobOutput{Output: a.Output, Dropped: max(a.Dropped, 0)})
}

func (r *Runner) loadOutput(instance, run string) (out api.JobOutput, err error) {
	err = jsonfile.Read(filepath.Join(r.cfg.Dir, instance, run+outputSuffix), &out)
	return out, err
}

// sweepBooks deletes what belongs to removed instances and jobs, and the output of forgotten runs.
func (r *Runner) sweepBooks(hosted []Instance) {
	r.mu.Lock()
	books := maps.Clone(r.books)
	r.mu.Unlock()
	for id, b := range books {
		i, exists := r.cfg.Find(id)
		isHosted := slices.ContainsFunc(hosted, func(h Instance) bool { return h.Spec.ID == id })
		names := i.names()
		isGone, err := b.sweep(filepath.Join(r.cfg.Dir, id), names, exists, isHosted)
		if err != nil {
			r.cfg.Logger.Warn("cannot delete old runs of jobs", "instance", id, "err", err)
		}
		r.mu.Lock()
		if isGone {
			delete(r.books, id)
		}
		maps.DeleteFunc(r.workers, func(key [2]string, w *worker) bool {
			return key[0] == id && (isGone || !slices.Contains(names, key[1])) && w.turn.TryLock()
		})
		r.mu.Unlock()
	}
}

func (b *book) sweep(dir string, jobs []string, exists, isHosted bool) (isGone bool, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !exists || !isHosted && time.Since(b.used) > keepIdle {
		err := os.RemoveAll(dir)
		return err == nil, err
	}
	isKept := map[string]bool{}
	for job, l := range b.ledgers {
		if !slices.Contains(jobs, job) {
			delete(b.ledgers, job)
			b.isDirty = true
			continue
		}
		for _, run := range l.Runs {
			isKept[run.ID] = true
		}
	}
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	for _, f := range files {
		if run, isOutput := strings.CutSuffix(f.Name(), outputSuffix); isOutput && !isKept[run] {
			err = errors.Join(err, os.Remove(filepath.Join(dir, f.Name())))
		}
	}
	return false, err
}
