package mcpserver

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/internal/text/progress"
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
	agent   Agent
	news    chan string
	done    chan struct{}
	sending sync.WaitGroup

	mu    sync.Mutex
	notes []string
}

func startReport(ctx context.Context, agent Agent, req *mcp.CallToolRequest, log *slog.Logger) *report {
	r := &report{agent: agent, news: make(chan string, 16), done: make(chan struct{})}
	token := req.Params.GetProgressToken()
	if token == nil {
		return r
	}
	r.sending.Go(func() {
		message := "working"
		for count := 1.0; ; count++ {
			select {
			case text := <-r.news:
				message = "untrusted: " + strconv.Quote(shorten(plainText(text), 200))
			case <-time.After(heartbeat):
			case <-r.done:
				return
			}
			if err := req.Session.NotifyProgress(ctx, &mcp.ProgressNotificationParams{ProgressToken: token, Progress: count, Message: message}); err != nil {
				log.Debug("send progress", "err", err)
				return
			}
		}
	})
	return r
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

// finish returns the notes. No progress is sent afterwards.
func (r *report) finish() []string {
	close(r.done)
	r.sending.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.notes[:len(r.notes):len(r.notes)]
}
