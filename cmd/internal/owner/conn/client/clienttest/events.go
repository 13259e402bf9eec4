package clienttest

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// Heard collects the events of a call.
type Heard struct {
	mu     sync.Mutex
	events []progress.Event
}

// Listen returns a context that ends after a minute, and the events of the calls that use it.
func Listen(t *testing.T) (context.Context, *Heard) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	h := &Heard{}
	return progress.WithObserver(ctx, func(e progress.Event) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.events = append(h.events, e)
	}), h
}

// Texts returns the texts of the events of one type so far.
func (h *Heard) Texts(of progress.Type) (texts []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range h.events {
		if e.Type == of {
			texts = append(texts, e.Text)
		}
	}
	return texts
}
