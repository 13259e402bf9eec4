package api

import (
	"net/http"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func (s *server) handleSubmit(r *http.Request, req SubmitRequest) (any, error) {
	if len(req.Statements) == 0 {
		return nil, Problemf(ExitUsage, "no statement was sent")
	}
	for i, raw := range req.Statements {
		if len(raw) > stmt.MaxStatement {
			return nil, Problemf(ExitUsage, "statement %d has %d bytes; at most %d are allowed", i, len(raw), stmt.MaxStatement)
		}
	}
	unlock, err := s.lockRevision(r)
	if err != nil {
		return nil, err
	}
	defer unlock()
	ids, err := s.State.Submit(r.Context(), req.Statements...)
	if err != nil {
		return nil, err
	}
	return SubmitResponse{IDs: lists.OrEmpty(lists.Map(ids, stmt.ID.String))}, nil
}

func (s *server) handlePacks(r *http.Request) (any, error) {
	out, err := s.Packs.List(r.Context())
	return append([]Pack{}, slices.DeleteFunc(out, func(p Pack) bool { return !s.MaySeePack(r.Context(), p.CID) })...), err
}

func (s *server) handlePack(r *http.Request) (any, error) {
	all, err := s.Packs.List(r.Context())
	if err != nil {
		return nil, err
	}
	for _, p := range all {
		if p.CID != r.PathValue("cid") {
			continue
		}
		if !s.MaySeePack(r.Context(), p.CID) {
			return nil, Problemf(ExitNotAllowed, "the pack %s is private, and this key may not read it", p.CID).
				WithHint("its owner can share it with this network: form pack publish " + p.CID + " --members")
		}
		return p, nil
	}
	return nil, Problemf(ExitNotFound, "this node does not store %s", r.PathValue("cid")).
		WithHint("list the nodes that do: GET /v1/packs/{cid}/holders")
}

func (s *server) handleHolders(r *http.Request) (any, error) {
	c, v := r.PathValue("cid"), s.State.View()
	if _, err := cid.Decode(c); err != nil {
		return nil, Problemf(ExitUsage, "%q is not a CID: %v", c, err)
	}
	return s.holdersOf(v, c), nil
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
		return Problemf(ExitNotAllowed, "only a user of the node's unix socket may pin")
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

func (s *server) handleBases(r *http.Request) (any, error) {
	have, err := s.Packs.List(r.Context())
	if err != nil {
		return nil, err
	}
	out := []Base{}
	for _, b := range s.State.View().Bases() {
		here := slices.ContainsFunc(have, func(p Pack) bool { return p.CID == b.CID && p.Complete })
		out = append(out, Base{Name: b.Name, CID: b.CID, Publisher: b.Publisher, Local: here, Trusted: slices.Contains(s.Publishers, b.Publisher)})
	}
	return out, nil
}

func (s *server) handleNameBase(r *http.Request, req BaseRequest) (any, error) {
	return s.Operator.NameBase(r.Context(), req)
}

func (s *server) handleInvite(r *http.Request, req InviteRequest) (any, error) {
	return s.Operator.Invite(r.Context(), req)
}

func (s *server) handleDrain(r *http.Request, req DrainRequest) (any, error) {
	return req, s.Operator.Drain(r.Context(), req.Draining)
}

func (s *server) handleForget(r *http.Request, key stmt.Key) (_ any, err error) {
	var req ForgetRequest
	if r.ContentLength != 0 { // the body is optional
		if req, err = decodeBody[ForgetRequest](r); err != nil {
			return nil, err
		}
	}
	switch {
	case !req.Leave:
		err = s.Root.Forget(r.Context(), key, req.DropBases)
	case s.Leave == nil || req.DropBases || key != s.Host.Self(CallerOf(r.Context())).Node.Key:
		err = Problemf(ExitUsage, "only the answering node can leave, and it keeps its base names")
	default:
		err = s.Leave(r.Context())
	}
	return Forgotten{Node: key}, err
}

func (s *server) handleNameOperator(r *http.Request, key stmt.Key, req NodeOperator) (any, error) {
	return req, s.Root.NameOperator(r.Context(), key, req.Operator)
}
