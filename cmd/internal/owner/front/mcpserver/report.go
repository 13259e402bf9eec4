package mcpserver

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	maxNotes = 40
	maxNote  = 1000 // bytes
	// heartbeat keeps a client waiting that gives up on a silent call.
	heartbeat = 10 * time.Second
)

// report collects the notes of one call, and passes its progress on to a client that has asked for that.
type report struct {
	agent AIAgent
	news  chan string

	mu    sync.Mutex
	notes []string
}

// sendProgress serves one request. No progress is sent after stop.
func (r *report) sendProgress(ctx context.Context, req *mcp.CallToolRequest, log *slog.Logger) (stop func()) {
	token, done := req.Params.GetProgressToken(), make(chan struct{})
	if token == nil {
		return func() {}
	}
	var sending sync.WaitGroup
	sending.Go(func() {
		message := "working"
		for count := 1.0; ; count++ {
			select {
			case text := <-r.news:
				message = "untrusted: " + strconv.Quote(shorten(plainText(text), 200))
			case <-time.After(heartbeat):
			case <-done:
				return
			}
			if err := req.Session.NotifyProgress(ctx, &mcp.ProgressNotificationParams{ProgressToken: token, Progress: count, Message: message}); err != nil {
				log.Debug("send progress", "err", err)
				return
			}
		}
	})
	return func() {
		close(done)
		sending.Wait()
	}
}

func (r *report) observe(e progress.Event) {
	switch e.Type {
	case progress.TypeBytes, progress.TypeEnd, progress.TypeOutput:
		return
	case progress.TypeNote:
		r.addNotes(r.agent.render(e.Message()))
	case progress.TypeWarning, progress.TypeDiagnostic:
		r.addNotes("warning: " + r.agent.render(e.Message()))
	}
	wakeup.TryPut(r.news, e.Text) // the client may be slow, or may not have asked
}

func (r *report) addNotes(texts ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, text := range texts {
		if r.notes = append(r.notes, shorten(text, maxNote)); len(r.notes) > maxNotes {
			r.notes = append([]string{"… earlier notes are left out"}, r.notes[2:]...)
		}
	}
}

func (r *report) listNotes() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.notes[:len(r.notes):len(r.notes)]
}
