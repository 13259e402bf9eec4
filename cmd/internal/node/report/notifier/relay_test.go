package notifier

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestANodeRelaysOnlyForThoseThatKnowTheWebhook(t *testing.T) {
	keyOf := func(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(slices.Repeat([]byte{n}, 32)) }
	self, owner, speaker, stranger := keyOf(1), stmt.KeyOf(keyOf(2)), stmt.KeyOf(keyOf(3)), stmt.KeyOf(keyOf(4))
	h, parseErr := webhook.Parse("https://hooks.test/secret")
	w, err := webhook.Seal([]webhook.Hook{h}, owner, []stmt.Key{speaker, stmt.KeyOf(self)})
	w.Owner = owner
	if err != nil || parseErr != nil {
		t.Fatal(errors.Join(parseErr, err))
	}
	for name, c := range map[string]struct {
		from    stmt.Key
		message message
		arrives bool
	}{
		"the speaker's message": {speaker, message{owner, h.ID(), make([]webhook.Event, webhook.MaxEvents)}, true},
		"another node":          {stranger, message{owner, h.ID(), nil}, false},
		"another owner":         {speaker, message{stranger, h.ID(), nil}, false},
		"another webhook":       {speaker, message{owner, "00000000", nil}, false},
		"too many events":       {speaker, message{owner, h.ID(), make([]webhook.Event, webhook.MaxEvents+1)}, false},
	} {
		near, far := net.Pipe()
		arrived, served := false, make(chan error, 1)
		n := New(Config{
			Key: self, File: filepath.Join(t.TempDir(), "told"), Statements: func() ([]crdt.Sealed, bool) { return []crdt.Sealed{w}, true },
			Dial: func(context.Context, stmt.Key) (net.Conn, error) { return near, nil },
			Call: func(context.Context, stmt.Key, webhook.Hook, []byte) error { arrived = true; return nil },
		})
		go func() { served <- errors.Join(n.Serve(t.Context(), c.from, far), far.Close()) }()
		err := n.relay(t.Context(), stmt.KeyOf(self), c.message)
		refusal := <-served
		if arrived != c.arrives || (err == nil) != c.arrives {
			t.Errorf("%s: arrived: %v; the sender got %v, the receiver %v", name, arrived, err, refusal)
		}
	}
}
