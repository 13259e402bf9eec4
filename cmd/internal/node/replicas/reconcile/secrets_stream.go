package reconcile

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// ProtoSecret is the protocol, without the network's prefix, by which a holder or standby gets an
// instance's secrets from another node. It sends one secretRequest, and reads secretAnswer records
// until one ends the list.
const ProtoSecret = "secret/1"

// Limits of the protocol.
const (
	maxSecretRequest   = 8 << 10
	maxSecretAnswer    = seal.MaxFrame + 512
	maxServedRequests  = 16            // concurrent incoming requests
	maxServedPerPeer   = 2             // of those, from one peer
	secretRate         = time.Second   // mean interval between one peer's requests
	secretBurst        = 64            // as many slots as a node may take over at once
	maxAskers          = 1024          // peers whose rate is remembered
	answerTime         = askTimeout    // for a whole request
	maxRefusalBytes    = 256           // bytes of a refusal
	refusalNotEntitled = "not for you" // all that an unauthorised peer learns
	refusalMalformed   = "not understood"
)

type secretRequest struct {
	Instance appspec.DocID `cbor:"i"`
	Names    []string      `cbor:"n"`
}

// secretAnswer is one value, the end of the list, or a refusal with its reason.
type secretAnswer struct {
	Name    string `cbor:"n,omitempty"`
	Frame   []byte `cbor:"f,omitempty"`
	End     bool   `cbor:"e,omitempty"`
	Refused string `cbor:"r,omitempty"`
}

// Errors of a request.
var (
	errRefused = errors.New("refused")
	errAnswer  = errors.New("malformed answer")
)

// askNode asks one node for secrets. It returns the frames that arrived, even with an error.
func (v *SecretStore) askNode(ctx context.Context, node stmt.Key, instance string, names []string) (map[string][]byte, error) {
	doc, err := appspec.ParseDocID(instance)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	c, err := v.cfg.Streams.Open(ctx, PeerOf(node), ProtoSecret)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if err := writeMessage(c, secretRequest{doc, names}); err != nil {
		return nil, err
	}
	out := map[string][]byte{}
	for {
		var a secretAnswer
		if err := readMessage(c, maxSecretAnswer, &a); err != nil {
			return out, err
		}
		_, twice := out[a.Name]
		switch {
		case a.Refused != "":
			return out, fmt.Errorf("%w: %.*q", errRefused, maxRefusalBytes, a.Refused)
		case a.End:
			return out, nil
		case twice || !slices.Contains(names, a.Name):
			return out, fmt.Errorf("%w: %.80q", errAnswer, a.Name)
		}
		out[a.Name] = a.Frame
	}
}

func (v *SecretStore) handleStream(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if err := v.answerRequest(from, c); err != nil {
		v.cfg.Logger.Debug("request for secrets refused", "peer", from, "err", err)
	}
}

func (v *SecretStore) answerRequest(from peer.ID, c net.Conn) error {
	asker, err := stmt.KeyOfPeerID(string(from))
	if err != nil {
		return err
	}
	refuse := func(text string, err error) error {
		return errors.Join(err, writeMessage(c, secretAnswer{Refused: text}))
	}
	if !v.serveSlots.TryAcquire(1) {
		return errors.New("too many concurrent requests") // no answer: the peer may not be reading yet
	}
	defer v.serveSlots.Release(1)
	if !v.rates.tryBegin(asker, v.cfg.Now()) {
		return errors.New("too many requests from this peer")
	}
	defer v.rates.end(asker)
	var req secretRequest
	if err := readMessage(c, maxSecretRequest, &req); err != nil {
		return refuse(refusalMalformed, err)
	}
	if len(req.Names) == 0 || len(req.Names) > appspec.MaxSecrets {
		return refuse(refusalMalformed, fmt.Errorf("%d names", len(req.Names)))
	}
	id := req.Instance.String()
	if err := v.checkEntitled(asker, id); err != nil {
		return refuse(refusalNotEntitled, err)
	}
	for _, n := range req.Names {
		if f, ok := v.requestedValue(id, n); ok && mayReceive(v.cfg.View(), asker, n) {
			if err := writeMessage(c, secretAnswer{Name: n, Frame: f}); err != nil {
				return err
			}
		}
	}
	return writeMessage(c, secretAnswer{End: true})
}

// checkEntitled returns an error unless node may have the instance's secrets. It must be a member,
// and a slot's holder or a standby, in the current view.
func (v *SecretStore) checkEntitled(node stmt.Key, instance string) error {
	view, w := v.cfg.View(), v.cfg.World()
	if !view.IsMember(node, stmt.RoleNode) {
		return fmt.Errorf("%s is not a member node", node)
	}
	s := findSpec(w, instance)
	if s == nil {
		return fmt.Errorf("no instance %s", instance)
	}
	if !w.Keeps(s, node) && !slices.Contains(w.Standbys(s), node) {
		return fmt.Errorf("%s is neither a holder nor a standby of %s", node, instance)
	}
	return nil
}

// Salts returns the salts of those secrets of an instance's guests that this node has, by name.
func (v *SecretStore) Salts(id string) map[string][]byte {
	salts := map[string][]byte{}
	for _, c := range v.cfg.View().Secrets(id) {
		if f, ok := v.currentValue(id, c.Name); ok && isForGuest(c) {
			salts[c.Name] = f.Salt()
		}
	}
	return salts
}

// currentValue returns the value of a secret if it matches the current view. A node to which the
// owner encrypted the secret has it even if it runs no replica.
func (v *SecretStore) currentValue(id, name string) (seal.Frame, bool) {
	v.mu.Lock()
	f := v.values[id][name]
	v.mu.Unlock()
	secrets := v.cfg.View().Secrets(id)
	c, found := lists.Find(secrets, func(c crdt.Secret) bool { return c.Name == name })
	if !found {
		return nil, false
	}
	if f != nil && f.Sum() == c.Sum {
		return f, true
	}
	if !v.isRecipient(c) {
		return nil, false
	}
	f, err := seal.Open(v.cfg.Key, c.Box, c.Sum)
	return f, err == nil
}

type requestLimiter struct {
	mu    sync.Mutex
	rates keyedLimiter[stmt.Key]
	busy  map[stmt.Key]int // requests in progress
}

func newRequestLimiter() *requestLimiter {
	return &requestLimiter{rates: newKeyedLimiter[stmt.Key](rate.Every(secretRate), secretBurst, maxAskers), busy: map[stmt.Key]int{}}
}

// tryBegin reports whether a peer may make a request now. If so, the caller must call end.
func (r *requestLimiter) tryBegin(k stmt.Key, now time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.busy[k] >= maxServedPerPeer || !r.rates.spendToken(k, now) {
		return false
	}
	r.busy[k]++
	return true
}

func (r *requestLimiter) end(k stmt.Key) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.busy[k]--; r.busy[k] == 0 {
		delete(r.busy, k)
	}
}
