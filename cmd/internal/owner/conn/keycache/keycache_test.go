package keycache

import (
	"bytes"
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"
	"time"
)

var key = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newCache(t *testing.T, content string) *Cache {
	dir, err := os.MkdirTemp("", "form-") // a socket's path must be short
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	file := filepath.Join(dir, "owner.key")
	must(t, os.WriteFile(file, []byte(content), 0o600))
	must(t, os.Chtimes(file, time.Time{}, time.Unix(1, 0)))
	c, err := For(dir, file)
	must(t, err)
	return c
}

// serve returns once the key is served.
func serve(t *testing.T, c *Cache, lifetime time.Duration) (awaitEnd func()) {
	events := make(chan error, 2)
	go func() { events <- c.Seal(key, lifetime).Serve(t.Context(), func() error { events <- nil; return nil }) }()
	must(t, <-events)
	return func() {
		select {
		case err := <-events:
			must(t, err)
		case <-time.After(time.Minute):
			t.Fatal("Serve goes on")
		}
	}
}

func TestKeyIsGoneAtOnce(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*Cache) error{
		"cleared": func(c *Cache) error {
			n, err := Clear(filepath.Dir(c.socket))
			if n != 1 {
				t.Errorf("cleared %d keys", n)
			}
			return err
		},
		"file rewritten": func(c *Cache) error { return os.WriteFile(c.keyFile, []byte("two"), 0o600) },
		"file removed":   func(c *Cache) error { return os.Remove(c.keyFile) },
	} {
		c := newCache(t, "one")
		awaitEnd := serve(t, c, time.Hour)
		if !key.Equal(c.Key()) {
			t.Fatal("the key is not served")
		}
		must(t, end(c))
		if c.Key() != nil {
			t.Errorf("%s: the key is still served", name)
		}
		awaitEnd()
	}
}

func TestEntryExpires(t *testing.T) {
	t.Parallel()
	c := newCache(t, "one")
	serve(t, c, 10*time.Millisecond)()
	if _, err := os.Stat(c.socket); err == nil {
		t.Error("the socket stays")
	}
}

func TestSuccessorKeepsItsSocket(t *testing.T) {
	t.Parallel()
	c := newCache(t, "one")
	awaitFirst := serve(t, c, time.Hour)
	serve(t, c, time.Hour)
	awaitFirst()
	if !key.Equal(c.Key()) {
		t.Error("the key is not served")
	}
}

func TestEntryIsUselessWithoutItsKeyFile(t *testing.T) {
	t.Parallel()
	c, other := newCache(t, "one"), newCache(t, "two")
	serve(t, c, time.Hour)
	if other.socket = c.socket; other.Key() != nil || bytes.Contains(c.Seal(key, time.Hour).Sealed, key.Seed()) {
		t.Error("the socket reveals the key")
	}
}
