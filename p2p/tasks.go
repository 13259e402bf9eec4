package p2p

import "sync"

// taskGroup counts the goroutines that Run waits for. Unlike a WaitGroup, it may be entered during
// the wait; it then refuses. The zero value is ready to use.
type taskGroup struct {
	mu      sync.Mutex
	closed  bool
	running sync.WaitGroup
}

func (t *taskGroup) tryAdd() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed {
		t.running.Add(1)
	}
	return !t.closed
}

func (t *taskGroup) done() { t.running.Done() }

// run starts f in a goroutine, unless the group is closed.
func (t *taskGroup) run(f func()) (started bool) {
	if !t.tryAdd() {
		return false
	}
	go func() {
		defer t.done()
		f()
	}()
	return true
}

// close refuses new tasks.
func (t *taskGroup) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
}

// wait blocks until all tasks have finished. Call close first.
func (t *taskGroup) wait() { t.running.Wait() }
