// Package turns orders the changes of one instance that enter the swarm at different nodes. Before a node stores such
// a change, it asks the node of the first replica for the turn. That answer is only advice: without it, the node goes
// on, and the changes merge as after a partition. So no node can block an owner (decision 74).
package turns

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// spreadTime is how long a node keeps the turn, so that gossip delivers all statements of its change.
	spreadTime = time.Second
	// slowSpreadTime applies instead to a node that has received none of them.
	slowSpreadTime = 5 * time.Second

	askTimeout = 2 * time.Second
	askPause   = 200 * time.Millisecond
	maxWait    = 15 * time.Second
	maxTurns   = 4096 // that a node remembers
)

var errNoTurn = errors.New("other nodes keep the turn")

// Queue is one node's part. Its methods are safe for concurrent use.
type Queue struct {
	Self stmt.Key
	// Find returns the node that gives an instance's turns, and the revision that this node has. ok is false if no
	// live node has a replica.
	Find func(instance string) (giver stmt.Key, revision string, ok bool)
	Dial func(ctx context.Context, node stmt.Key) (net.Conn, error)

	mu   sync.Mutex
	last map[sum]turn // by instance
}

type sum = [sha256.Size]byte

type turn struct {
	node     stmt.Key
	revision sum
	at       time.Time
}

// The answers to a request, which is the sum of the instance's ID and that of the revision.
const answerWait, answerGo byte = 0, 1

// Await returns when it is this node's turn to change an instance. After an error, the node may change it too.
func (q *Queue) Await(ctx context.Context, instance string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, maxWait, errNoTurn)
	defer cancel()
	for {
		giver, revision, ok := q.Find(instance)
		if !ok {
			return nil
		}
		answer, err := q.ask(ctx, giver, sha256.Sum256([]byte(instance)), sha256.Sum256([]byte(revision)))
		if err != nil || answer != answerWait {
			return errors.Join(context.Cause(ctx), err)
		}
		if !wakeup.Sleep(ctx, askPause) {
			return context.Cause(ctx)
		}
	}
}

func (q *Queue) ask(ctx context.Context, giver stmt.Key, instance, revision sum) (byte, error) {
	if giver == q.Self {
		return q.give(q.Self, instance, revision), nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	c, err := q.Dial(ctx, giver)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	if err := c.SetDeadline(deadline); err != nil {
		return 0, err
	}
	if _, err := c.Write(append(instance[:], revision[:]...)); err != nil {
		return 0, err
	}
	var answer [1]byte
	_, err = io.ReadFull(c, answer[:])
	return answer[0], err
}

// Serve answers one request of another node.
func (q *Queue) Serve(from stmt.Key, c net.Conn) error {
	if err := c.SetDeadline(time.Now().Add(askTimeout)); err != nil {
		return err
	}
	var request [2 * sha256.Size]byte
	if _, err := io.ReadFull(c, request[:]); err != nil {
		return err
	}
	_, err := c.Write([]byte{q.give(from, sum(request[:sha256.Size]), sum(request[sha256.Size:]))})
	return err
}

func (q *Queue) give(to stmt.Key, instance, revision sum) byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(q.last, func(_ sum, t turn) bool { return now.Sub(t.at) >= slowSpreadTime })
	last, isKnown := q.last[instance]
	if isKnown && last.node != to && (now.Sub(last.at) < spreadTime || last.revision == revision) {
		return answerWait
	}
	if q.last == nil {
		q.last = map[sum]turn{}
	}
	if isKnown || len(q.last) < maxTurns {
		q.last[instance] = turn{to, revision, now}
	}
	return answerGo
}
