package console

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"sync"
	"time"
)

// LinkLifetime is how long an unused link works.
const LinkLifetime = 5 * time.Minute

// digest is the hash of a code or a token. The time of a lookup by digest reveals nothing about the secret.
type digest [sha256.Size]byte

func digestOf(secret string) digest { return sha256.Sum256([]byte(secret)) }

// sessions has the codes of unused links, and the tokens that they were traded for.
type sessions struct {
	lockAfter time.Duration

	mu     sync.Mutex
	codes  map[digest]time.Time // when each expires
	tokens map[digest]*session
}

// session is the access of one browser.
type session struct {
	open     context.Context // ends when the session is locked
	lock     context.CancelFunc
	activeAt time.Time
	idle     *time.Timer // nil if the session never locks itself
}

func newSessions(lockAfter time.Duration) *sessions {
	return &sessions{lockAfter: lockAfter, codes: map[digest]time.Time{}, tokens: map[digest]*session{}}
}

// wallClock omits the monotonic reading, which stands still while a laptop sleeps.
func wallClock() time.Time { return time.Now().Round(0) }

func (s *sessions) newCode() string {
	code := rand.Text()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.codes[digestOf(code)] = wallClock().Add(LinkLifetime)
	return code
}

// spendCode trades the code of a link for a token.
func (s *sessions) spendCode(code string) (token string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	expires, ok := s.codes[digestOf(code)]
	delete(s.codes, digestOf(code))
	if !ok || wallClock().After(expires) {
		return "", false
	}
	started := &session{activeAt: wallClock()}
	started.open, started.lock = context.WithCancel(context.Background())
	if s.lockAfter > 0 {
		started.idle = time.AfterFunc(s.lockAfter, started.lock)
	}
	token = rand.Text()
	s.tokens[digestOf(token)] = started
	return token, true
}

// find returns the session of a token, or nil if the token is unknown or locked.
func (s *sessions) find(token string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	found := s.tokens[digestOf(token)]
	if found == nil {
		return nil
	}
	if s.lockAfter > 0 && wallClock().Sub(found.activeAt) >= s.lockAfter {
		found.lock()
	}
	if found.open.Err() != nil {
		delete(s.tokens, digestOf(token))
		return nil
	}
	return found
}

// markActive postpones the lock of a session. Only the user's input counts, because pages also call by themselves.
func (s *sessions) markActive(active *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	active.activeAt = wallClock()
	if active.idle != nil {
		active.idle.Reset(s.lockAfter)
	}
}
