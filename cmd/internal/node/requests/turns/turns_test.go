package turns

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

var giverKey, otherKey = stmt.Key{1}, stmt.Key{2}

// newQueue returns the queue of a node that has one revision of every instance. serve is the giver's end.
func newQueue(self stmt.Key, revision string, serve func(net.Conn)) *Queue {
	return &Queue{
		Self: self,
		Find: func(string) (stmt.Key, string, bool) { return giverKey, revision, true },
		Dial: func(context.Context, stmt.Key) (net.Conn, error) {
			near, far := net.Pipe()
			go serve(far)
			return near, nil
		},
	}
}

func TestANodeWaitsUntilTheLastChangeHasSpread(t *testing.T) {
	for name, c := range map[string]struct {
		node               stmt.Key
		instance, revision string
		waits              time.Duration
	}{
		"the same node":                {giverKey, "web", "old", 0},
		"another instance":             {otherKey, "db", "old", 0},
		"a node that has the change":   {otherKey, "web", "new", spreadTime},
		"a node that lacks the change": {otherKey, "web", "old", slowSpreadTime},
	} {
		synctest.Test(t, func(t *testing.T) {
			giver, began := newQueue(giverKey, "old", nil), time.Now()
			next := giver
			if c.node != giverKey {
				next = newQueue(c.node, c.revision, func(conn net.Conn) {
					if err := giver.Serve(c.node, conn); err != nil {
						t.Error(err)
					}
				})
			}
			if err := errors.Join(giver.Await(t.Context(), "web"), next.Await(t.Context(), c.instance)); err != nil || time.Since(began) != c.waits {
				t.Errorf("%s waited %v, want %v: %v", name, time.Since(began), c.waits, err)
			}
		})
	}
}

func TestAGiverCannotBlockAChange(t *testing.T) {
	refuse := func(c net.Conn) {
		if _, err := io.ReadFull(c, make([]byte, 2*len(sum{}))); err == nil {
			_, _ = c.Write([]byte{answerWait}) // fails once the asker has given up
		}
	}
	for name, c := range map[string]struct {
		serve func(net.Conn)
		waits time.Duration
		want  error
	}{
		"silent":   {func(net.Conn) {}, askTimeout, os.ErrDeadlineExceeded},
		"refusing": {refuse, maxWait, nil},
		"closing":  {func(c net.Conn) { c.Close() }, 0, io.ErrClosedPipe},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := newQueue(otherKey, "old", c.serve).Await(t.Context(), "web")
			if err == nil || c.want != nil && !errors.Is(err, c.want) || time.Since(began) != c.waits {
				t.Errorf("a giver that is %s: %v after %v, want an error after %v", name, err, time.Since(began), c.waits)
			}
		})
	}
}

func TestAFloodOfRequestsTakesBoundedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := Queue{last: map[sum]turn{}}
		for n := range maxTurns {
			q.last[sum{byte(n), byte(n >> 8)}] = turn{node: otherKey, at: time.Now()}
		}
		if answer := q.give(giverKey, sum{2: 1}, sum{}); answer != answerGo || len(q.last) != maxTurns {
			t.Errorf("the answer is %d, and the queue remembers %d turns", answer, len(q.last))
		}
	})
}
