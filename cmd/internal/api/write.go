package api

import (
	"bufio"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p/panics"
)

func (s *server) handleSubmit(w http.ResponseWriter, r *http.Request) error {
	req, err := decodeBody[SubmitRequest](r)
	if err != nil {
		return err
	}
	if len(req.Statements) == 0 {
		return Problemf(ExitUsage, "no statement was sent")
	}
	for i, raw := range req.Statements {
		if len(raw) > stmt.MaxStatement {
			return Problemf(ExitUsage, "statement %d has %d bytes; at most %d are allowed", i, len(raw), stmt.MaxStatement)
		}
	}
	ids, err := s.State.Submit(r.Context(), req.Statements...)
	if err != nil {
		return err
	}
	out := SubmitResponse{IDs: []string{}}
	for _, id := range ids {
		out.IDs = append(out.IDs, id.String())
	}
	return replyJSON(w, out)
}

func (s *server) handlePacks(w http.ResponseWriter, r *http.Request) error {
	out, err := s.Packs.List(r.Context())
	if err != nil {
		return err
	}
	return replyJSON(w, append([]Pack{}, out...))
}

func (s *server) handlePack(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Packs.List(r.Context())
	if err != nil {
		return err
	}
	for _, p := range all {
		if p.CID == r.PathValue("cid") {
			return replyJSON(w, p)
		}
	}
	return Problemf(ExitNotFound, "this node does not store %s", r.PathValue("cid")).
		WithHint("list the nodes that do: GET /v1/packs/{cid}/holders")
}

func (s *server) handleHolders(w http.ResponseWriter, r *http.Request) error {
	c, v := r.PathValue("cid"), s.State.View()
	if _, err := cid.Decode(c); err != nil {
		return Problemf(ExitUsage, "%q is not a CID: %v", c, err)
	}
	return replyJSON(w, s.holdersOf(v, c))
}

func (s *server) holdersOf(v *crdt.View, c string) Holders {
	out := Holders{CID: c, Nodes: []stmt.Key{}, Wanted: s.Placement.WantedHolders(v, c)}
	for _, n := range v.Nodes() {
		if slices.Contains(n.Holds, c) {
			out.Nodes = append(out.Nodes, n.Key)
		}
	}
	return out
}

func (s *server) handleFetch(w http.ResponseWriter, r *http.Request) error {
	req, err := decodeBody[FetchRequest](r)
	if err != nil {
		return err
	}
	c := CallerOf(r.Context())
	if req.Pin && !c.Local {
		return Problemf(ExitNotAllowed, "only the node's own operator may pin")
	}
	if len(req.From) > 64 {
		return Problemf(ExitUsage, "%d peers to fetch from; at most 64 are allowed", len(req.From))
	}
	if c.Peer != "" && !slices.Contains(req.From, c.Peer) {
		req.From = append([]string{c.Peer}, req.From...)
	}
	e := newEventWriter(w)
	var last FetchProgress
	err = s.Packs.Fetch(r.Context(), c.Owner, r.PathValue("cid"), req, func(p FetchProgress) {
		last = p
		// If the peer is gone, the request's context cancels the fetch.
		_ = e.send("", p)
	})
	if err == nil {
		last.Stage, last.Done = "done", true
		err = e.send("", last)
	}
	e.sendFinalError(err)
	return nil
}

func (s *server) handleBases(w http.ResponseWriter, r *http.Request) error {
	have, err := s.Packs.List(r.Context())
	if err != nil {
		return err
	}
	out := []Base{}
	for _, b := range s.State.View().Bases() {
		here := slices.ContainsFunc(have, func(p Pack) bool { return p.CID == b.CID && p.Complete })
		out = append(out, Base{Name: b.Name, CID: b.CID, Publisher: b.Publisher, Local: here, Trusted: slices.Contains(s.Publishers, b.Publisher)})
	}
	return replyJSON(w, out)
}

func (s *server) handleNameBase(w http.ResponseWriter, r *http.Request) error {
	req, err := decodeBody[BaseRequest](r)
	if err != nil {
		return err
	}
	out, err := s.Operator.NameBase(r.Context(), req)
	if err != nil {
		return err
	}
	return replyJSON(w, out)
}

func (s *server) handleInvite(w http.ResponseWriter, r *http.Request) error {
	req, err := decodeBody[InviteRequest](r)
	if err != nil {
		return err
	}
	out, err := s.Operator.Invite(r.Context(), req)
	if err != nil {
		return err
	}
	return replyJSON(w, out)
}

func (s *server) handleDrain(w http.ResponseWriter, r *http.Request) error {
	req, err := decodeBody[DrainRequest](r)
	if err != nil {
		return err
	}
	if err := s.Operator.Drain(r.Context(), req.Draining); err != nil {
		return err
	}
	return replyJSON(w, req)
}

func (s *server) handleForget(w http.ResponseWriter, r *http.Request, key stmt.Key) error {
	req, err := decodeForgetRequest(r)
	if err != nil {
		return err
	}
	if err := s.Root.Forget(r.Context(), key, req.DropBases); err != nil {
		return err
	}
	return replyJSON(w, Forgotten{Node: key})
}

func (s *server) handleNameOperator(w http.ResponseWriter, r *http.Request, key stmt.Key) error {
	req, err := decodeBody[NodeOperator](r)
	if err != nil {
		return err
	}
	if err := s.Root.NameOperator(r.Context(), key, req.Operator); err != nil {
		return err
	}
	return replyJSON(w, req)
}

// maxLogLine is the length in bytes at which log lines are split.
const maxLogLine = 16 << 10

func (s *server) handleLogs(w http.ResponseWriter, r *http.Request) error {
	v := s.State.View()
	spec, err := s.findOwnInstance(v, r)
	if err != nil {
		return err
	}
	o := LogOptions{Follow: r.URL.Query().Get("follow") == "true"}
	for key, to := range map[string]*int{"slot": &o.Slot, "tail": &o.Tail} {
		if q := r.URL.Query().Get(key); q != "" {
			if *to, err = strconv.Atoi(q); err != nil || *to < 0 {
				return Problemf(ExitUsage, "%s: %q is not a whole number of 0 or more", key, q)
			}
		}
	}
	src, err := s.Guests.Logs(r.Context(), spec.ID, o)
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
	defer src.Close()
	e := newEventWriter(w)
	e.sendFinalError(copyLines(r, e, src, o.Slot))
	return nil
}

// copyLines sends each line of src as an event, and a comment when idle.
func copyLines(r *http.Request, e *eventWriter, src io.Reader, slot int) error {
	ctx := r.Context()
	lines := make(chan string)
	failed := make(chan error, 1)
	go func() {
		defer panics.Contain(panics.HTTP, func(err error) { failed <- err })
		br := bufio.NewReaderSize(src, maxLogLine)
		for {
			b, err := br.ReadSlice('\n')
			if len(b) > 0 {
				if b[len(b)-1] == '\n' {
					b = b[:len(b)-1]
				}
				select {
				case lines <- string(b):
				case <-ctx.Done():
					failed <- ctx.Err()
					return
				}
			}
			if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
				failed <- err
				return
			}
		}
	}()
	idle := time.NewTicker(keepAlive)
	defer idle.Stop()
	for {
		select {
		case l := <-lines:
			if err := e.send("", LogLine{Slot: slot, Text: l}); err != nil {
				return err
			}
		case err := <-failed:
			if errors.Is(err, io.EOF) || ctx.Err() != nil {
				return nil
			}
			return err
		case <-idle.C:
			if err := e.sendKeepAlive(); err != nil {
				return err
			}
		}
	}
}
