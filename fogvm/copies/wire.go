package copies

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/framing"
	"github.com/formthefog/formation/internal/lists"
)

// A stream begins with a request and its answer. Each is JSON, after its length in four bytes.

type operation string

const (
	opAsk         operation = "ask"         // changes nothing
	opPromise     operation = "promise"     // Voter.Promise
	opAccept      operation = "accept"      // Voter.Accept and RaiseFloor; makes the node a member
	opSeal        operation = "seal"        // ends an older epoch's VM, and seals the copy
	opGive        operation = "give"        // the sealed copy follows the answer, by disklog's Give
	opFollow      operation = "follow"      // the holder's log follows the answer; makes the node a member
	opCheckpoints operation = "checkpoints" // the holder's checkpoints follow the answer
	opMove        operation = "move"        // a live move follows the answer; see move_source.go
)

type request struct {
	Op      operation      `json:"op"`
	ID      string         `json:"id"`
	Origin  uint64         `json:"origin,omitempty"` // 0, only with opAsk: any
	Epoch   rules.Epoch    `json:"epoch,omitempty"`
	Forced  rules.Epoch    `json:"forced,omitempty"` // as in the sender's record
	Record  rules.Record   `json:"record,omitzero"`
	Floor   rules.Position `json:"floor,omitzero"`
	For     stmt.Key       `json:"for,omitzero"`      // with opAsk: answer as if this node had asked
	Goodbye bool           `json:"goodbye,omitempty"` // with opAsk: the sender is about to stop
	// Proposed means that no quorum is known to have accepted Record.
	Proposed bool `json:"proposed,omitempty"`
}

// hasChosenRecord reports whether the sender is known to have been the holder.
func (q request) hasChosenRecord() bool { return !q.Record.IsZero() && !q.Proposed }

// answer describes the member after the request, also if that was refused.
type answer struct {
	Refusal string       `json:"refusal,omitempty"`
	Member  rules.Member `json:"member,omitzero"` // zero: the node is no member
	Origin  uint64       `json:"origin,omitempty"`
	Voter   rules.Voter  `json:"voter,omitzero"`
	Sealed  rules.Sealed `json:"sealed,omitzero"`

	// Holds is true if the node is the holder. It then Objects to a takeover by the sender, unless it
	// hands over. It also tells whether it needs the sender's votes and copy.
	Holds       bool `json:"holds,omitempty"`
	Objects     bool `json:"objects,omitempty"`
	NeedsMember bool `json:"needs_member,omitempty"`
	NeedsCopy   bool `json:"needs_copy,omitempty"`

	// Depends answers a goodbye: the sender should stay a moment. StopsVM asks it to stay for as long as
	// the VM takes to shut down.
	Depends bool `json:"depends,omitempty"`
	StopsVM bool `json:"stops_vm,omitempty"`
}

// Limits of messages.
const (
	maxMessage = 16 << 10
	maxRefusal = 200

	askTimeout = 3 * time.Second
	// deadTimeout is for a node that counts as dead, and may just have returned.
	deadTimeout = 300 * time.Millisecond
	// diskTimeout is for requests that wait for a VM to end, or for a journal to be replayed.
	diskTimeout = 30 * time.Second
)

func writeMessage(w io.Writer, v any) error {
	return framing.Write(w, maxMessage, json.Marshal, v)
}

func readMessage(r io.Reader, into any) error {
	return framing.Read(r, maxMessage, json.Unmarshal, into)
}

func readRequest(r io.Reader, from stmt.Key) (q request, err error) {
	if err := readMessage(r, &q); err != nil {
		return q, err
	}
	switch {
	case !idPattern.MatchString(q.ID):
		return q, errors.New("the request names no replica")
	case q.Op != opAsk && (q.Origin == 0 || q.Epoch == 0):
		return q, errors.New("the request lacks its origin or epoch")
	case q.Record.IsZero() && q.Op != opAccept:
		return q, nil
	case q.Record.Holder.Node != from || q.Record.Origin != q.Origin || q.Record.Epoch != q.Epoch || q.Floor.Epoch > q.Epoch:
		return q, errors.New("the record is not the sender's")
	}
	return q, q.Record.Check()
}

func readAnswer(r io.Reader, from stmt.Key) (a answer, err error) {
	if err := readMessage(r, &a); err != nil {
		return a, err
	}
	a.Refusal = clip.Printable(strings.ToValidUTF8(clip.KeepStart(a.Refusal, maxRefusal), ""))
	switch {
	case a.Member != rules.Member{} && a.Member.Node != from:
		return a, errors.New("the answer is another node's")
	case a.Voter.Accepted.IsZero():
		return a, nil
	}
	return a, a.Voter.Accepted.Check()
}

// open sends a request to another node. The caller closes the stream unless there is an error.
func (s *Service) open(ctx context.Context, to stmt.Key, q request, timeout time.Duration) (net.Conn, answer, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := s.cfg.Dial(ctx, to)
	if err != nil {
		return nil, answer{}, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	var a answer
	if err = writeMessage(conn, q); err == nil {
		a, err = readAnswer(conn, to)
	}
	if !stop() || err != nil {
		conn.Close()
		return nil, answer{}, errors.Join(ctx.Err(), err)
	}
	return conn, a, nil
}

// ask sends a request that no stream follows, to any node including this one.
func (p *part) ask(ctx context.Context, to stmt.Key, q request) (answer, error) {
	q.ID = p.id
	timeout := askTimeout
	switch {
	case q.Op == opSeal:
		timeout = diskTimeout
	case q.Op == opPromise:
		timeout = 2 * askTimeout // the voter asks the holder
	case q.Op == opAsk && to != p.s.cfg.Self && p.s.cfg.IsDead(to):
		timeout = deadTimeout
	}
	if to == p.s.cfg.Self {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return p.answer(ctx, to, q, ""), nil
	}
	conn, a, err := p.s.open(ctx, to, q, timeout)
	if err == nil {
		conn.Close()
	}
	return a, err
}

// askAll asks nodes at once, and returns the answers of those that are members of the request's data.
func (p *part) askAll(ctx context.Context, nodes []stmt.Key, q request) map[stmt.Key]answer {
	answers := map[stmt.Key]answer{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, node := range distinctNodes(nodes) {
		all.Go(func() {
			a, err := p.ask(ctx, node, q)
			if err != nil {
				p.log.Debug("a node does not answer about copies", "peer", node, "err", err)
				return
			}
			if q.Origin != 0 && a.Origin != q.Origin {
				a = answer{Refusal: "it has no part in this data"}
			}
			mu.Lock()
			defer mu.Unlock()
			answers[node] = a
		})
	}
	all.Wait()
	return answers
}

func distinctNodes(nodes []stmt.Key) []stmt.Key {
	nodes = slices.DeleteFunc(slices.Clone(nodes), stmt.Key.IsZero)
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.Compact(nodes)
}

func nodesOf(members []rules.Member) []stmt.Key {
	return lists.Map(members, func(m rules.Member) stmt.Key { return m.Node })
}
