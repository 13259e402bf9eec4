package nodelog

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// namer adds names to log records. peer_name=web1 follows peer=ID, and a record whose instance=ID names an
// instance or a VM ends with instance_name=web. The IDs stay, because only they are unique.
type namer struct {
	slog.Handler
	show     func(stmt.Key) string
	lookup   func(id string) (appspec.Spec, bool)
	instance string // from WithAttrs
}

// Names has the names of nodes and instances. The log cannot query the state, because the state logs while it holds
// its lock. The zero value knows no name.
type Names struct{ view atomic.Pointer[crdt.View] }

// Update replaces the names with those in v.
func (n *Names) Update(v *crdt.View) { n.view.Store(v) }

// AddTo returns a log whose records have the names.
func (n *Names) AddTo(log *slog.Logger) *slog.Logger {
	return slog.New(namer{Handler: log.Handler(), show: n.ShowNode, lookup: n.findInstance})
}

// ShowNode returns a node's name, or else its short key.
func (n *Names) ShowNode(k stmt.Key) string {
	if v := n.view.Load(); v != nil {
		return v.ShowNode(k)
	}
	return k.Short()
}

func (n *Names) findInstance(id string) (appspec.Spec, bool) {
	if v := n.view.Load(); v != nil {
		return v.Instance(id)
	}
	return appspec.Spec{}, false
}

func loggedNode(v any) (stmt.Key, bool) {
	switch v := v.(type) {
	case stmt.Key:
		return v, !v.IsZero()
	case peer.ID:
		k, err := stmt.KeyOfPeerID(string(v))
		return k, err == nil
	}
	return stmt.Key{}, false
}

// Handle adds names to a record.
func (h namer) Handle(ctx context.Context, r slog.Record) error {
	out := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	id, named := h.instance, false
	for a := range r.Attrs {
		out.AddAttrs(a)
		if k, ok := loggedNode(a.Value.Any()); ok {
			if name := h.show(k); name != k.Short() {
				out.AddAttrs(slog.String(a.Key+"_name", name))
			}
		}
		if a.Key == "instance" {
			id = a.Value.String()
		}
		named = named || a.Key == "instance_name"
	}
	if id, _, _ = strings.Cut(id, "-"); id != "" && !named {
		if spec, ok := h.lookup(id); ok {
			out.AddAttrs(slog.String("instance_name", spec.Name))
		}
	}
	return h.Handler.Handle(ctx, out)
}

func (h namer) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		if a.Key == "instance" {
			h.instance = a.Value.String()
		}
	}
	h.Handler = h.Handler.WithAttrs(attrs)
	return h
}

func (h namer) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	return h
}
