package sitegate

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/wakeup"
)

// Limits on wrong passwords: a burst, and then one per interval. A client that has sent the right password
// is exempt from the instance's limit, so that guessers cannot lock it out.
const (
	clientBurst, clientInterval     = 10, 10 * time.Second
	instanceBurst, instanceInterval = 60, time.Second
	maxClients                      = 4096
)

type verdict int

const (
	challenged verdict = iota
	admitted
	throttled
	unverifiable
)

// lock checks one password of one instance.
type lock struct {
	value    []byte
	verifier *sitepass.Verifier // nil if value is none
	hashing  chan struct{}

	// turn has a token while a request is judged, and protects the fields below. So parallel guesses cannot
	// overdraw a limit.
	turn    chan struct{}
	right   []byte // SHA-256 of the salt and the credentials, once a client has sent them
	guesses *rate.Limiter
	clients map[netip.Prefix]*client
}

type client struct {
	guesses   *rate.Limiter
	wasRight  bool
	lastHeard time.Time
}

func newLock(value []byte, hashing chan struct{}) *lock {
	return &lock{value: value, hashing: hashing, turn: make(chan struct{}, 1),
		guesses: rate.NewLimiter(rate.Every(instanceInterval), instanceBurst), clients: map[netip.Prefix]*client{}}
}

func (l *lock) judge(r *http.Request) verdict {
	user, password, given := r.BasicAuth()
	switch {
	case l.verifier == nil:
		return unverifiable
	case !given:
		return challenged
	case !wakeup.Put(r.Context(), l.turn, struct{}{}):
		return throttled
	}
	defer func() { <-l.turn }()
	who := clientOf(r)
	c := l.clients[who]
	if c == nil {
		c = &client{guesses: rate.NewLimiter(rate.Every(clientInterval), clientBurst)}
	}
	// Over a limit even the right password is refused. Otherwise the answer would still tell a guesser which is right.
	if c.guesses.Tokens() < 1 || !c.wasRight && l.guesses.Tokens() < 1 {
		return throttled
	}
	isRight := l.accepts(r.Context(), user, password)
	l.remember(who, c)
	if isRight {
		c.wasRight = true
		return admitted
	}
	c.guesses.Allow()
	l.guesses.Allow()
	return challenged
}

// accepts needs the slow hash only until the first client has sent the right credentials.
func (l *lock) accepts(ctx context.Context, user, password string) bool {
	sum := sha256.Sum256([]byte(string(l.verifier.Salt) + user + ":" + password))
	if l.right != nil {
		return subtle.ConstantTimeCompare(sum[:], l.right) == 1
	}
	if !wakeup.Put(ctx, l.hashing, struct{}{}) {
		return false
	}
	defer func() { <-l.hashing }()
	if l.verifier.Accepts(user, password) {
		l.right = sum[:]
	}
	return l.right != nil
}

// remember makes room by forgetting the client that was silent for longest.
func (l *lock) remember(who netip.Prefix, c *client) {
	c.lastHeard = time.Now()
	if l.clients[who] == nil && len(l.clients) >= maxClients {
		var oldest netip.Prefix
		var heard time.Time
		for at, other := range l.clients {
			if heard.IsZero() || other.lastHeard.Before(heard) {
				oldest, heard = at, other.lastHeard
			}
		}
		delete(l.clients, oldest)
	}
	l.clients[who] = c
}

// clientOf returns the IPv4 address or IPv6 /64 that the ingress has named. On a plain port the client
// can write that header itself, and then only the instance's limit holds.
func clientOf(r *http.Request) netip.Prefix {
	a, err := netip.ParseAddr(r.Header.Get("X-Real-Ip"))
	if err != nil {
		return netip.Prefix{}
	}
	a = a.Unmap().WithZone("")
	return netip.PrefixFrom(a, min(a.BitLen(), 64)).Masked()
}
