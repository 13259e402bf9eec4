package runner

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/panics"
)

// message is the request of an exchange, and its answer. A node refuses by closing the stream.
type message struct {
	Instance string        `json:"instance"`
	Job      string        `json:"job"`
	Ledger   ledger.Ledger `json:"ledger"`
}

const (
	maxMessage      = 64 << 10
	exchangeTimeout = 5 * time.Second
)

func readMessage(from io.Reader) (m message, err error) {
	err = json.NewDecoder(io.LimitReader(from, maxMessage)).Decode(&m)
	return m, err
}

// exchange merges the ledger with those of the witnesses, and with that of the active run's node. It
// fails if too few have answered for a run to start.
func (w *worker) exchange(ctx context.Context, i Instance) error {
	own, nodes := w.ledger(), slices.Clone(i.Roles.Witnesses)
	if active, ok := own.Active(); ok && !slices.Contains(nodes, active.Node) {
		nodes = append(nodes, active.Node)
	}
	answers := make([]*message, len(nodes))
	var asking sync.WaitGroup
	for at, node := range nodes {
		if node == w.cfg.Self {
			answers[at] = &message{}
			continue
		}
		asking.Go(func() {
			defer panics.Contain(panics.Stream, nil)
			if m, err := w.askNode(ctx, node, message{w.instance, w.job, own}); err == nil {
				answers[at] = &m
			} else {
				w.cfg.Logger.Debug("cannot exchange the runs of a job", "instance", w.instance, "job", w.job, "peer", node, "err", err)
			}
		})
	}
	asking.Wait()
	err := w.update(i, func(l ledger.Ledger) ledger.Ledger {
		for _, m := range answers {
			if m != nil {
				l = l.Merge(m.Ledger, i.scheduleIDs(w.job))
			}
		}
		return l
	})
	maps.DeleteFunc(w.silentSince, func(node stmt.Key, _ time.Time) bool { return !slices.Contains(nodes, node) })
	votes, isAwaited := 0, false
	for at, node := range nodes {
		if answers[at] != nil {
			delete(w.silentSince, node)
			if slices.Contains(i.Roles.Voters, node) {
				votes++
			}
			continue
		}
		if _, known := w.silentSince[node]; !known {
			w.silentSince[node] = time.Now()
		}
		isAwaited = isAwaited || at < len(i.Roles.Witnesses) && time.Since(w.silentSince[node]) < patience
	}
	switch voters := len(i.Roles.Voters); {
	case err != nil || ctx.Err() != nil:
		return errors.Join(err, ctx.Err())
	case voters > 0 && votes <= voters/2:
		return fmt.Errorf("only %d of its %d voters answer", votes, voters)
	case isAwaited:
		return errAwaitsWitness
	}
	return nil
}

var errAwaitsWitness = errors.New("a node that remembers its runs does not answer yet")

func (r *Runner) askNode(ctx context.Context, node stmt.Key, m message) (message, error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	c, err := r.cfg.Dial(ctx, node)
	if err != nil {
		return message{}, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err := writeMessage(c, m); err != nil {
		return message{}, err
	}
	return readMessage(c)
}

func writeMessage(to io.Writer, m message) error {
	text, err := json.Marshal(m)
	if err == nil {
		_, err = to.Write(text)
	}
	return err
}

// Serve answers one exchange, and closes c. It believes only nodes with a claim on the instance: such a node
// could also run the job at any time, or never.
func (r *Runner) Serve(ctx context.Context, from stmt.Key, c net.Conn) error {
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	m, err := readMessage(c)
	if err != nil {
		return err
	}
	i, ok := r.cfg.Find(m.Instance)
	switch {
	case !ok || !slices.Contains(i.names(), m.Job):
		return errors.New("the job is unknown")
	case !slices.ContainsFunc(i.Claims, func(c crdt.Claim) bool { return c.Node == from }):
		return errors.New("the peer has no claim on the instance")
	case !r.findBook(m.Instance).requests.Allow():
		return errors.New("too many requests")
	}
	if m.Ledger, err = r.updateLedger(i, m.Job, func(l ledger.Ledger) ledger.Ledger { return l.Merge(m.Ledger, i.scheduleIDs(m.Job)) }); err != nil {
		return err
	}
	return writeMessage(c, m)
}
