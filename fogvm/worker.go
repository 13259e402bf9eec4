package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guest"
)

// worker brings one VM to what is wanted and keeps it there. Its run loop is
// the only one that starts, stops and deletes.
type worker struct {
	m    *Manager
	id   string
	dir  string
	wake chan struct{}

	// Only the run loop touches these.
	have     *shimSpec       // what dir was last prepared for; nil: nothing
	owner    string          // as VM.OwnerKey was last
	unsure   bool            // have and inst may not be all that is in dir: see find
	keys     *[]string       // the owner's, as the running guest has them; nil: not known
	secrets  *[]guest.Secret // as the running guest has them; nil: not known
	failures int             // ends in a row that nobody asked for
	notUntil time.Time       // back-off

	mu       sync.Mutex
	inst     instance // nil: not running
	status   Status   // but for Size, HasData, HasVolumes, Pack and Settings
	size     Size     // of have
	pack     string   // of have
	settings uint64   // of have
	data     bool     // the disk holds data
	kept     bool     // the volumes do
	cause    string   // why it failed last; "" once it has run since
}

// A run this long counts as a success for the back-off.
const steadyRun = time.Minute

func newWorker(m *Manager, id string) *worker {
	return &worker{m: m, id: id, dir: filepath.Join(m.cfg.Dir, id), wake: make(chan struct{}, 1), unsure: true,
		status: Status{ID: id, Phase: Launching}}
}

// loadTimeout bounds what one VM may add to the start of a Manager. A VM that
// takes longer is found by the first step.
const loadTimeout = 5 * time.Second

// load shows what an earlier Manager left in the run directory.
func (w *worker) load() {
	ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
	defer cancel()
	err := w.find(ctx)
	w.status = Status{ID: w.id, Phase: Stopped}
	if w.have != nil {
		w.status.Incarnation, w.status.Restart = w.have.VM.Incarnation, w.have.VM.Restart
	}
	if err != nil {
		w.m.log.Error("run directory", "instance", w.id, "error", err)
		w.status.Phase, w.status.Reason = Launching, err.Error()
	}
	if w.inst == nil {
		return
	}
	w.status.Phase = Launching
	if s, ok := <-w.inst.watch(ctx); ok {
		w.status = s
	}
	w.m.log.Info("adopted a running VM", "instance", w.id, "pid", w.status.PID)
}

// find learns what the run directory was prepared for and adopts the VM that
// runs there. Only a successful look tells that there is nothing: until then
// the VM may be well and its disk worth keeping.
func (w *worker) find(ctx context.Context) error {
	if !w.unsure {
		return nil
	}
	spec := new(shimSpec)
	readErr := readJSONFile(filepath.Join(w.dir, specFile), spec)
	switch {
	case readErr == nil:
		w.prepared(spec)
	case errors.Is(readErr, fs.ErrNotExist):
		w.prepared(nil)
		readErr = nil
	}
	err := errors.Join(readErr, w.adopt(ctx))
	w.unsure = err != nil
	return err
}

// adopt takes over what runs in the run directory, if anything does.
func (w *worker) adopt(ctx context.Context) error {
	if w.running() != nil {
		return nil
	}
	inst, err := w.m.hyp.adopt(ctx, w.dir)
	if errors.Is(err, ErrNotRunning) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look for a running VM: %w", err)
	}
	w.setInstance(inst)
	return nil
}

func (w *worker) poke() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *worker) running() instance {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.inst
}

func (w *worker) snapshot() Status {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.status
	s.Size, s.HasData, s.HasVolumes, s.Pack, s.Settings = w.size, w.data, w.kept, w.pack, w.settings
	if s.Phase == Launching && s.Reason == "" && w.cause != "" {
		s.Reason = guest.ClipReason("it starts again after a failure: " + w.cause)
	}
	return s
}

func sizeOf(vm VM) Size {
	return Size{VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, DiskBytes: vm.DiskBytes, VolumeBytes: vm.VolumeBytes}
}

// prepared takes note of what dir is prepared for; nil: nothing.
func (w *worker) prepared(spec *shimSpec) {
	w.have = spec
	var size Size
	pack, settings := "", uint64(0)
	if spec != nil {
		settings = spec.VM.Settings
		size, pack, w.owner = sizeOf(spec.VM), spec.VM.Pack, orElse(spec.VM.OwnerKey, w.owner)
	}
	data := spec != nil && holdsData(w.dir)
	kept := holdsVolumes(volumeDir(w.dir))
	w.mu.Lock()
	differs := w.size != size || w.data != data || w.kept != kept || w.pack != pack
	w.size, w.data, w.kept, w.pack, w.settings = size, data, kept, pack, settings
	w.mu.Unlock()
	if differs {
		w.m.notify()
	}
}

func (w *worker) set(change func(*Status)) {
	w.mu.Lock()
	before := w.status
	change(&w.status)
	differs := w.status != before
	w.mu.Unlock()
	if differs {
		w.m.notify()
	}
}

func (w *worker) setInstance(inst instance) {
	w.keys, w.secrets = nil, nil
	w.mu.Lock()
	w.inst = inst
	w.mu.Unlock()
}

// run works until ctx ends (false) or the VM is deleted (true).
func (w *worker) run(ctx context.Context) (deleted bool) {
	var watch watched
	defer func() { watch.end() }()
	for {
		gone, retry, err := w.step(ctx)
		if ctx.Err() != nil {
			return false
		}
		if gone {
			return true
		}
		if err != nil {
			w.m.log.Warn("VM", "instance", w.id, "error", err)
		}
		// Events of an instance that was stopped here mean nothing any more.
		watch.follow(ctx, w.running())
		var timer <-chan time.Time
		if retry > 0 {
			timer = time.After(retry)
		}
		select {
		case <-ctx.Done():
			return false
		case <-w.wake:
		case <-timer:
		case s, ok := <-watch.events:
			if ok {
				w.follow(s)
				continue
			}
			watch.end()
			w.ended(ctx)
		}
	}
}

// notePack has the definition of a VM that runs as it is wanted name its pack, where an
// older version wrote it.
func (w *worker) notePack(pack string) error {
	if pack == "" || w.have.VM.Pack != "" {
		return nil
	}
	return w.redefine(func(vm *VM) { vm.Pack = pack })
}

// redefine changes the saved definition of a VM that runs on.
func (w *worker) redefine(change func(*VM)) error {
	file, spec := filepath.Join(w.dir, specFile), new(shimSpec)
	err := readJSONFile(file, spec)
	if err == nil {
		change(&spec.VM)
		err = saveJSONFile(file, spec)
	}
	if err != nil {
		return fmt.Errorf("save its definition: %w", err)
	}
	w.prepared(spec)
	return nil
}

// step does one thing towards what is wanted. retry > 0 asks to be called again
// after that time at the latest.
func (w *worker) step(ctx context.Context) (gone bool, retry time.Duration, err error) {
	want, listed, known := w.m.wants(w.id)
	if !known {
		return false, 0, nil
	}
	if !listed {
		if err := w.clear(ctx, leftNode); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		if err := w.m.leaveVolumes(w.id); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		return true, 0, nil
	}
	if wait := time.Until(w.notUntil); want.Run && w.unsure && wait > 0 {
		return false, wait, nil
	}
	if err := w.find(ctx); err != nil {
		if w.running() != nil {
			return false, w.backOff(), err // how it does is its own word
		}
		return false, w.failed(err.Error()), err
	}
	w.owner = orElse(want.OwnerKey, w.owner)
	if !want.Run {
		if err := w.stop(ctx); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.set(func(st *Status) {
			*st = Status{ID: w.id, Phase: Stopped, Incarnation: want.Incarnation, Restart: want.Restart, Launches: st.Launches}
		})
		w.forgive()
		return false, 0, nil
	}
	if w.have != nil && w.have.VM.Incarnation != want.Incarnation {
		w.m.beforeRelease(ctx, w, want)
		if err := w.clear(ctx, "its owner wants another disk"); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.forgive()
	}
	if w.running() != nil && w.have != nil {
		if !w.growOnline(ctx, want) {
			return false, w.m.cfg.Backoff, nil
		}
		if w.have.VM.Restart == want.Restart {
			if err := errors.Join(w.notePack(want.Pack), w.authorize(ctx, want.Guest.SSHKeys), w.giveSecrets(ctx, want.Secrets)); err != nil {
				return false, w.m.cfg.Backoff, err
			}
			return false, 0, nil
		}
		if err := w.stop(ctx); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.forgive()
	}
	if wait := time.Until(w.notUntil); wait > 0 {
		return false, wait, nil
	}
	if err := w.start(ctx, want); err != nil {
		delay := w.failed(err.Error())
		w.m.tell(Event{ID: w.id, What: NotStarted, Reason: err.Error(), Retry: delay})
		return false, delay, err
	}
	if err := w.giveSecrets(ctx, want.Secrets); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	return false, 0, nil
}

// start launches what does not run; find has told so.
func (w *worker) start(ctx context.Context, want VM) error {
	w.set(func(st *Status) {
		accel, _ := w.m.hyp.accel()
		*st = Status{ID: w.id, Phase: Launching, Incarnation: want.Incarnation, Restart: want.Restart,
			Accel: accel, Launches: st.Launches + 1, StartedAt: time.Now()}
	})
	if w.have == nil {
		if err := w.findDisk(ctx, want); err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
	}
	if err := os.MkdirAll(w.dir, 0o700); err != nil {
		return fmt.Errorf("start VM: %w", err)
	}
	if holdsData(w.dir) {
		if err := markData(w.dir); err != nil { // what tells it is about to be overwritten
			return fmt.Errorf("start VM: %w", err)
		}
	}
	moment("about to start")
	// A disk grows, and never shrinks.
	if info, err := os.Stat(filepath.Join(w.dir, diskFile)); err == nil {
		want.DiskBytes = max(want.DiskBytes, uint64(info.Size()))
	}
	if want.VolumeBytes > 0 {
		size, err := w.m.takeVolumes(want, w.owner)
		if err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
		want.VolumeBytes = max(want.VolumeBytes, size)
	}
	inst, err := w.m.hyp.start(ctx, w.dir, want)
	if err != nil {
		w.unsure = true // how far it came is not known
		return fmt.Errorf("start VM: %w", err)
	}
	w.prepared(&shimSpec{VM: want})
	w.setInstance(inst)
	w.keys = &want.Guest.SSHKeys
	w.m.tell(Event{ID: w.id, What: Began})
	w.m.log.Info("VM started", "instance", w.id, "vcpu", want.VCPU, "memory", want.MemoryBytes, "disk", want.DiskBytes)
	return nil
}

// findDisk prepares for a VM whose run directory has no definition: what is there was
// never started, and its disk may be among those that were set aside.
func (w *worker) findDisk(ctx context.Context, want VM) error {
	if err := w.clear(ctx, "its definition was lost"); err != nil {
		return err
	}
	back, err := w.m.bringBack(w.dir, want)
	if back != nil {
		w.prepared(back)
		var note asideNote
		if err := readJSONFile(filepath.Join(w.dir, asideFile), &note); err == nil { // else nothing says since when
			w.m.tell(Event{ID: w.id, What: DiskBack, Reason: note.Since.UTC().Format(time.RFC3339)})
		}
	}
	return err
}

// stop ends the VM if it runs.
func (w *worker) stop(ctx context.Context) error {
	inst := w.running()
	if inst == nil {
		return nil
	}
	w.set(func(st *Status) { st.Phase, st.Ready = Stopping, false })
	if err := inst.stop(ctx, false); err != nil {
		return fmt.Errorf("stop VM: %w", err)
	}
	w.setInstance(nil)
	w.m.tell(Event{ID: w.id, What: Ended, Cause: CauseAsked})
	w.m.log.Info("VM stopped", "instance", w.id)
	return nil
}

// clear stops what runs in the run directory and has nothing there afterwards. A disk
// that holds data is set aside, unless its owner deleted the instance. What the
// directory was prepared for need not be known.
func (w *worker) clear(ctx context.Context, why string) error {
	if w.unsure {
		if err := w.adopt(ctx); err != nil {
			return fmt.Errorf("delete VM: %w", err)
		}
	}
	if err := w.stop(ctx); err != nil {
		return err
	}
	moment("stopped")
	if holdsData(w.dir) && !w.m.discarded(w.id, w.owner) {
		vm := VM{ID: w.id}
		if w.have != nil {
			vm = w.have.VM
		}
		vm.OwnerKey = w.owner
		if err := w.m.setAside(w.dir, vm, why); err != nil {
			return err
		}
	} else if err := w.m.remove(w.dir); err != nil {
		return fmt.Errorf("delete VM: %w", err)
	}
	w.prepared(nil)
	w.unsure = false
	return nil
}

func orElse(s, t string) string {
	if s != "" {
		return s
	}
	return t
}
