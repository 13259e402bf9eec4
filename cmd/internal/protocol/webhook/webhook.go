// Package webhook has what an owner and its nodes share about webhooks: the list of URLs, and the message.
//
// Guarantee: no error and no Hook.String contains more of a URL than its host, because the rest is the secret.
package webhook

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Limits of an owner's webhooks.
const (
	MaxHooks = 4
	MaxURL   = 1024 // bytes
)

// Hook is a URL that Parse has accepted.
type Hook struct{ url, host string }

// Parse checks a URL.
func Parse(text string) (Hook, error) {
	text = strings.TrimSpace(text)
	u, err := url.Parse(text)
	isPlainASCII := !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
	switch {
	case len(text) > MaxURL:
		return Hook{}, fmt.Errorf("the URL has more than %d bytes", MaxURL)
	case err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" || !isPlainASCII:
		return Hook{}, errors.New("the URL must be https://HOST/PATH or http://HOST/PATH, in ASCII and without spaces")
	}
	return Hook{text, u.Scheme + "://" + u.Host}, nil
}

// URL returns the secret.
func (h Hook) URL() string { return h.url }

// String returns the scheme and the host.
func (h Hook) String() string { return h.host }

// ID is a short name for the URL.
func (h Hook) ID() string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(h.url))) }

// Slot is that of the crdt.Sealed with an owner's webhooks. Its nodes are in the order in which they speak.
const Slot = 0

// Seal returns the body of an owner's statement, which these nodes can open.
func Seal(hooks []Hook, owner stmt.Key, nodes []stmt.Key) (w crdt.Sealed, err error) {
	if len(hooks) == 0 {
		return w, nil
	}
	frame, err := seal.New([]byte(lists.Join(hooks, "\n", Hook.URL)))
	if err != nil {
		return w, err
	}
	w.Sum = frame.Sum()
	w.Box, w.Nodes, err = seal.Box(frame, owner, nodes)
	return w, err
}

// Open is the reverse of Seal, with the key of the owner or of one of the nodes.
func Open(w crdt.Sealed, key ed25519.PrivateKey) (hooks []Hook, _ error) {
	if len(w.Box) == 0 {
		return nil, nil
	}
	frame, err := seal.Open(key, w.Box, w.Sum)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(frame.Value())) {
		h, err := Parse(line)
		if err != nil {
			return nil, err
		} else if len(hooks) == MaxHooks {
			return nil, fmt.Errorf("there are more than %d webhooks", MaxHooks)
		}
		hooks = append(hooks, h)
	}
	return hooks, nil
}
