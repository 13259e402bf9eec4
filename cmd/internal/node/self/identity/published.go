package identity

import (
	"errors"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/internal/whole"
)

// PublishedTicket is the latest public ticket that this node made. An ingress serves it.
type PublishedTicket struct {
	path     string
	Domains  []string // at which this node serves it
	OnChange func()   // called by Replace
	text     atomic.Pointer[string]
}

// LoadPublishedTicket reads the ticket at path, if there is one.
func LoadPublishedTicket(path string) (*PublishedTicket, error) {
	p := &PublishedTicket{path: path, OnChange: func() {}}
	b, err := os.ReadFile(p.path)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	text := strings.TrimSpace(string(b))
	p.text.Store(&text)
	return p, err
}

// Text returns nil if this node has published no ticket.
func (p *PublishedTicket) Text() *string { return p.text.Load() }

// Replace stores and serves another ticket.
func (p *PublishedTicket) Replace(text string) error {
	if err := whole.Write(p.path, []byte(text+"\n"), 0o600); err != nil {
		return err
	}
	p.text.Store(&text)
	p.OnChange()
	return nil
}

// ServedNames returns the names for which the ingress needs certificates to serve the ticket.
func (p *PublishedTicket) ServedNames() []string {
	if p.text.Load() == nil {
		return nil
	}
	return p.Domains
}

// ServeOwn implements ingress.Config.Own.
func (p *PublishedTicket) ServeOwn(w http.ResponseWriter, r *http.Request, host string) bool {
	if r.URL.Path != wellknown.Path || !slices.Contains(p.ServedNames(), host) {
		return false
	}
	wellknown.Serve(w, *p.text.Load())
	return true
}
