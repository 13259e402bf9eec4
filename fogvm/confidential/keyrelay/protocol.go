package keyrelay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// Proto is the protocol between nodes, without the network's prefix. A stream carries one request and its response,
// each as a message of package custody.
const Proto = "keys/1"

// Limits of the protocol.
const (
	exchangeTimeout  = 30 * time.Second // an emulated holder needs seconds
	maxRequest       = 4 << 20          // bytes
	maxServed        = 32               // concurrent requests
	maxServedPerNode = 8                // of those, from one node
	askerInterval    = time.Second / 2  // mean interval between one node's requests
	askerBurst       = 64               // as many slots as a node may take over at once
	maxAskers        = 1024             // nodes whose rate is remembered
	maxCertificates  = 256
)

// request has one field set.
type request struct {
	Key          *custody.Request `cbor:"key,omitempty"`
	Reports      []report         `cbor:"reports,omitempty"`
	Certificates bool             `cbor:"certificates,omitempty"`
}

type response struct {
	Refused      string          `cbor:"refused,omitempty"`
	Answer       *custody.Answer `cbor:"answer,omitempty"`
	Reports      []report        `cbor:"reports,omitempty"`
	Certificates [][]byte        `cbor:"certificates,omitempty"`
}

// refusalNotEntitled is all that a node learns that is no host of the instance.
const refusalNotEntitled = "not for you"

func (r *Relay) exchange(ctx context.Context, node stmt.Key, ask request) (got response, err error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	c, err := r.cfg.Dial(ctx, node)
	if err != nil {
		return got, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err = custody.WriteMessage(c, ask); err == nil {
		err = custody.ReadMessage(c, custody.MaxMessage, &got)
	}
	if err == nil && got.Refused != "" {
		err = fmt.Errorf("refused: %.300q", got.Refused)
	}
	return got, err
}

func (r *Relay) askNode(ctx context.Context, node stmt.Key, key custody.Request) (custody.Answer, error) {
	got, err := r.exchange(ctx, node, request{Key: &key})
	if err == nil && (got.Answer == nil || got.Answer.GuestKey != key.Evidence.GuestKey) {
		err = errors.New("its answer is not for this guest")
	}
	if err != nil {
		return custody.Answer{}, err
	}
	return *got.Answer, nil
}

// Serve handles one stream of Proto from a member node, and closes it.
func (r *Relay) Serve(ctx context.Context, from stmt.Key, c net.Conn) {
	defer c.Close()
	if !r.limiter.tryBegin(from) { // no response: the other node may not be reading yet
		r.log.Debug("too many requests for keys", "from", from)
		return
	}
	defer r.limiter.end(from)
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var ask request
	err := custody.ReadMessage(c, maxRequest, &ask)
	if err == nil {
		var reply response
		if reply, err = r.respond(ctx, from, ask); err != nil {
			reply = response{Refused: err.Error()}
		}
		err = errors.Join(err, custody.WriteMessage(c, reply))
	}
	if err != nil {
		r.log.Debug("request for keys refused", "from", from, "err", err)
	}
}

func (r *Relay) respond(ctx context.Context, from stmt.Key, ask request) (reply response, err error) {
	switch {
	case ask.Key != nil && (ask.Key.Evidence.Node != from || !r.areHosts(ask.Key.Instance, from)):
		return reply, errors.New(refusalNotEntitled)
	case ask.Key != nil:
		answer, err := r.answerLocally(ctx, *ask.Key)
		if chain := ask.Key.Evidence.Certificates; err == nil && len(chain) > 0 && r.cfg.Certificates != nil {
			_ = r.cfg.Certificates.Import(chain[0]) // for the day that the asker loses it; fails for a simulated one
		}
		return response{Answer: &answer}, err
	case ask.Certificates && r.cfg.Certificates != nil:
		all, err := r.cfg.Certificates.Export()
		return response{Certificates: all[:min(len(all), maxCertificates)]}, err
	}
	return response{Reports: r.reportsOn(r.acceptReports(from, ask.Reports))}, nil
}

// importCertificates gets the cached certificates of the nodes that share an instance with a guest. It reports
// whether any node had one.
func (r *Relay) importCertificates(ctx context.Context, s *session) (found bool) {
	if r.cfg.Certificates == nil {
		return false
	}
	r.mu.Lock()
	instances := s.instances()
	r.mu.Unlock()
	var nodes []stmt.Key
	for _, instance := range instances {
		nodes = append(nodes, r.otherSources(instance)...)
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	var mu sync.Mutex
	err := eachAtOnce(slices.Compact(nodes), func(node stmt.Key) error {
		got, err := r.exchange(ctx, node, request{Certificates: true})
		mu.Lock()
		defer mu.Unlock()
		for _, der := range got.Certificates[:min(len(got.Certificates), maxCertificates)] {
			if err = r.cfg.Certificates.Import(der); err != nil {
				break
			}
			found = true
		}
		return err
	})
	if err != nil {
		r.log.Debug("cannot get cached certificates from all nodes", "err", err)
	}
	return found
}

// askerLimiter limits the requests of other nodes. The zero value is ready to use.
type askerLimiter struct {
	mu    sync.Mutex
	rates map[stmt.Key]*rate.Limiter
	busy  map[stmt.Key]int
	total int
}

// tryBegin reports whether a node may make a request now. If so, the caller must call end. A node without another
// request may exceed maxServed by as much again, so that a few slow nodes cannot lock the others out.
func (l *askerLimiter) tryBegin(node stmt.Key) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.busy == nil {
		l.busy = map[stmt.Key]int{}
	}
	if l.rates[node] == nil {
		if l.rates == nil || len(l.rates) >= maxAskers {
			l.rates = map[stmt.Key]*rate.Limiter{}
		}
		l.rates[node] = rate.NewLimiter(rate.Every(askerInterval), askerBurst)
	}
	if own := l.busy[node]; own >= maxServedPerNode || l.total >= 2*maxServed || l.total >= maxServed && own > 0 || !l.rates[node].Allow() {
		return false
	}
	l.busy[node]++
	l.total++
	return true
}

func (l *askerLimiter) end(node stmt.Key) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	if l.busy[node]--; l.busy[node] == 0 {
		delete(l.busy, node)
	}
}
