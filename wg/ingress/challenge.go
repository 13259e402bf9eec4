package ingress

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"
	"golang.org/x/sync/singleflight"

	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/wakeup"
)

// challengeFolder is the folder in which certmagic stores pending challenges, by name.
const challengeFolder = "challenge_tokens"

// Limits on the challenges of other nodes.
const (
	maxChallenge      = 4 << 10
	challengeTimeout  = 5 * time.Second
	otherNodesTimeout = 30 * time.Second
)

// Challenge types, and the path of the HTTP challenge (RFC 8555, 8.3).
const (
	challengeHTTP = "http-01"
	challengeTLS  = "tls-alpn-01"
	challengePath = "/.well-known/acme-challenge/"
)

// challenge is the part of an ACME challenge that nodes with the same site share. It is not secret:
// any client that asks for the challenge receives it.
type challenge struct {
	Type             string     `json:"type"`
	Token            string     `json:"token"`
	KeyAuthorization string     `json:"keyAuthorization"`
	Identifier       identifier `json:"identifier"`
}

type identifier struct {
	Type  string `json:"type"`
	Value string `json:"value"`
}

func (c *challenge) validate(name string) error {
	thumb, ok := strings.CutPrefix(c.KeyAuthorization, c.Token+".")
	sum, err := base64.RawURLEncoding.DecodeString(thumb)
	token, terr := base64.RawURLEncoding.DecodeString(c.Token)
	switch {
	case c.Type != challengeHTTP && c.Type != challengeTLS:
		return fmt.Errorf("unknown challenge type %.20q", c.Type)
	case c.Identifier != identifier{"dns", name}:
		return fmt.Errorf("the challenge is for %.80q", c.Identifier.Value)
	case terr != nil || len(token) < 16 || !ok || err != nil || len(sum) != 32:
		return errors.New("the challenge lacks a token with a key thumbprint")
	}
	return nil
}

// peerChallenges fetches the pending challenges of the other nodes that a name resolves to.
type peerChallenges struct {
	allowed func(name string) bool
	ask     func(ctx context.Context, name string) [][]byte // nil: no other nodes
	asking  singleflight.Group
	slots   chan struct{}
}

// fetchPending returns the other nodes' valid pending challenges for name.
func (o *peerChallenges) fetchPending(ctx context.Context, name string) []challenge {
	if o.ask == nil || !o.allowed(name) {
		return nil
	}
	got, _, _ := o.asking.Do(name, func() (any, error) {
		if !wakeup.TryPut(o.slots, struct{}{}) {
			return []challenge(nil), nil
		}
		defer func() { <-o.slots }()
		// Other callers may still wait for this result after the first has left.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), challengeTimeout)
		defer cancel()
		var out []challenge
		for _, raw := range o.ask(ctx, name) {
			var c challenge
			if len(raw) <= maxChallenge && json.Unmarshal(raw, &c) == nil && c.validate(name) == nil {
				out = append(out, c)
			}
		}
		return out, nil
	})
	return got.([]challenge)
}

// challengeStorage adds the TLS challenges of other nodes to this node's files. certmagic looks in
// its storage for challenges that it did not start itself.
type challengeStorage struct {
	*certmagic.FileStorage
	peers *peerChallenges
}

func (s *challengeStorage) Load(ctx context.Context, key string) ([]byte, error) {
	b, err := s.FileStorage.Load(ctx, key)
	if !errors.Is(err, fs.ErrNotExist) || path.Base(path.Dir(key)) != challengeFolder {
		return b, err
	}
	for _, c := range s.peers.fetchPending(ctx, strings.TrimSuffix(path.Base(key), ".json")) {
		if c.Type == challengeTLS {
			return json.Marshal(c)
		}
	}
	return nil, err
}

// Challenge is the value for Config.Challenge. It also answers the challenges of other nodes,
// because the authority may contact any node that the name resolves to. Several nodes may have
// challenges pending at once.
func (c *Certificates) Challenge(next http.Handler) http.Handler {
	if c.acme == nil {
		return next
	}
	own := c.acme.HTTPChallengeHandler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, ok := strings.CutPrefix(r.URL.Path, challengePath)
		if !ok || r.Method != http.MethodGet {
			next.ServeHTTP(w, r)
			return
		}
		name := sitelink.SiteName(r.Host)
		if known, ok := c.ownChallenge(r.Context(), name); ok && known.Token == token {
			own.ServeHTTP(w, r)
			return
		}
		for _, known := range c.files.peers.fetchPending(r.Context(), name) {
			if known.Type == challengeHTTP && known.Token == token {
				w.Header().Set("Content-Type", "text/plain")
				// If the write fails, the client has left or will retry.
				_, _ = io.WriteString(w, known.KeyAuthorization)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

// awaitOtherNodes waits up to otherNodesTimeout while another node has a challenge pending for
// name. A TLS challenge does not tell which node's proof the authority expects.
func (c *Certificates) awaitOtherNodes(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, otherNodesTimeout)
	defer cancel()
	for len(c.files.peers.fetchPending(ctx, name)) > 0 {
		if !wakeup.Sleep(ctx, otherNodesTimeout/20) {
			return
		}
	}
}

// PendingChallenge returns this node's pending challenge for name, or nil, for another's [CertConfig.FetchChallenges].
func (c *Certificates) PendingChallenge(ctx context.Context, name string) []byte {
	known, ok := c.ownChallenge(ctx, name)
	if !ok {
		return nil
	}
	out, err := json.Marshal(known)
	if err != nil {
		return nil
	}
	return out
}

func (c *Certificates) ownChallenge(ctx context.Context, name string) (known challenge, ok bool) {
	if c.acme == nil {
		return known, false
	}
	key := path.Join("acme", certmagic.StorageKeys.Safe(c.acme.IssuerKey()), challengeFolder, certmagic.StorageKeys.Safe(name)+".json")
	raw, err := c.files.FileStorage.Load(ctx, key)
	ok = err == nil && json.Unmarshal(raw, &known) == nil && known.validate(name) == nil
	return known, ok
}
