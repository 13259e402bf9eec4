package api

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// LogLine is one line of a guest's log.
type LogLine struct {
	Slot int       `json:"slot"`
	Text string    `json:"text"`
	Time time.Time `json:"time,omitzero"` // when the node received it; a stored line may lack it
}

// LogOptions selects log lines of one replica.
type LogOptions struct {
	Slot   int
	Follow bool
	Tail   int       // start with this many of the latest lines; 0 means all stored lines
	Since  time.Time // omit earlier lines
	Pack   string    // start with the lines of this pack's latest start only; "" means of all releases
	// Left asks for the lines of all replicas that have left the node, in place of Slot and Follow.
	Left bool
}

// Logs calls line for each log line of a replica on the answering node. It needs the owner's
// session. If the replica runs elsewhere, the Problem's Nodes lists the nodes to ask.
func (c *Client) Logs(ctx context.Context, id string, o LogOptions, line func(LogLine) error) error {
	q := url.Values{"slot": {strconv.Itoa(o.Slot)}}
	if o.Follow {
		q.Set("follow", "true")
	}
	if o.Left {
		q.Set("left", "true")
	}
	if o.Tail > 0 {
		q.Set("tail", strconv.Itoa(o.Tail))
	}
	if !o.Since.IsZero() {
		q.Set("since", o.Since.UTC().Format(time.RFC3339Nano))
	}
	if o.Pack != "" {
		q.Set("pack", o.Pack)
	}
	return stream(ctx, c, http.MethodGet, instancePath(id)+"/logs?"+q.Encode(), nil, line)
}

func parseLogOptions(query url.Values) (o LogOptions, err error) {
	o = LogOptions{Follow: query.Get("follow") == "true", Left: query.Get("left") == "true", Pack: query.Get("pack")}
	for key, to := range map[string]*int{"slot": &o.Slot, "tail": &o.Tail} {
		if q := query.Get(key); q != "" {
			if *to, err = strconv.Atoi(q); err != nil || *to < 0 {
				return o, Problemf(ExitUsage, "%s: %q is not a whole number of 0 or more", key, q)
			}
		}
	}
	if q := query.Get("since"); q != "" {
		if o.Since, err = time.Parse(time.RFC3339Nano, q); err != nil {
			return o, Problemf(ExitUsage, "since: %q is not a time such as 2006-01-02T15:04:05Z", q)
		}
	}
	return o, nil
}

func (s *server) handleLogs(w http.ResponseWriter, r *http.Request) error {
	v := s.State.View()
	spec, err := s.findOwnInstance(v, r)
	if err == nil {
		err = CheckPlainAccess(&spec)
	}
	if err != nil {
		return err
	}
	o, err := parseLogOptions(r.URL.Query())
	if err != nil {
		return err
	}
	ctx, cancel := reader.whileAllowed(r.Context(), CallerOf(r.Context()), s.State, spec.ID)
	defer cancel()
	lines, err := s.Guests.Logs(ctx, spec.ID, o)
	if ExitCode(err) == ExitNotFound {
		p := Problemf(ExitNotFound, "replica %d of %s does not run on this node", o.Slot, spec.Name).withStatus(http.StatusMisdirectedRequest)
		for _, c := range v.Claims(spec.ID) {
			if c.Slot == o.Slot {
				p.Nodes = append(p.Nodes, c.Node.String())
			}
		}
		return p.WithHint("send the request to the node that runs the replica")
	}
	if err != nil {
		return err
	}
	e := newEventWriter(w)
	e.sendFinalError(sendLines(ctx, e, lines))
	return nil
}

// sendLines sends each line as an event, and a comment when idle. The caller must end ctx.
func sendLines(ctx context.Context, e *eventWriter, src iter.Seq2[LogLine, error]) error {
	lines := make(chan LogLine)
	failed := make(chan error, 1)
	go func() {
		defer panics.Contain(panics.HTTP, func(err error) { failed <- err })
		failed <- func() error {
			for l, err := range src {
				if err != nil {
					return err
				}
				if !wakeup.Put(ctx, lines, l) {
					return nil
				}
			}
			return nil
		}()
	}()
	for {
		select {
		case l := <-lines:
			if err := e.send("", l); err != nil {
				return err
			}
		case err := <-failed:
			return err
		case <-e.idle:
			if err := e.sendKeepAlive(); err != nil {
				return err
			}
		}
	}
}
