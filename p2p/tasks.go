package p2p

import "sync"

// taskGroup counts the goroutines that Run waits for. Unlike a WaitGroup, it may be entered during
// the wait; it then refuses.
type taskGroup struct {
	mu     sync.Mutex
	n      int
	closed bool
	idle   chan struct{} // closed once closed is set and n is 0
}

func newTaskGroup() *taskGroup { return &taskGroup{idle: make(chan struct{})} }

func (t *taskGroup) tryAdd() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.n++
	return true
}

func (t *taskGroup) done() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.n--; t.n == 0 && t.closed {
		close(t.idle)
	}
}

// run starts f in a goroutine, unless the group is closed.
func (t *taskGroup) run(f func()) {
	if t.tryAdd() {
		go func() {
			defer t.done()
			f()
		}()
	}
}

// close refuses new tasks. It may be called once.
func (t *taskGroup) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	if t.n == 0 {
		close(t.idle)
	}
}

// wait blocks until the group is closed and all tasks have finished.
func (t *taskGroup) wait() { <-t.idle }
