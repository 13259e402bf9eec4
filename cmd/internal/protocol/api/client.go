package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

// Dialer opens one connection to a formd: a unix socket or a libp2p stream.
type Dialer func(ctx context.Context) (net.Conn, error)

// UnixDialer returns a Dialer for a unix socket, given as a path or as unix:///path.
func UnixDialer(address string) Dialer {
	path := strings.TrimPrefix(address, "unix://")
	return func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", path)
	}
}

// Client calls a formd. It is safe for concurrent use. Every error is a *Problem: ExitUnreachable
// if the connection failed or broke, ExitTimeout if ctx expired, otherwise the server's Problem.
type Client struct {
	http    *http.Client
	nameKey KeyNamer // may be nil; its errors are returned as they are
}

// NewClient returns a client that connects with dial and keeps idle connections until Close.
func NewClient(dial Dialer) *Client { return newClient(dial, 0) }

// MaxStreamsPerPeer is how many requests and followed streams a node serves for one peer. It refuses more.
const MaxStreamsPerPeer = 32

// NewPeerClient is NewClient for libp2p streams. Further requests wait for their turn. It stays below
// MaxStreamsPerPeer, because a node counts a closed stream for a moment longer.
func NewPeerClient(dial Dialer) *Client { return newClient(dial, MaxStreamsPerPeer-4) }

func newClient(dial Dialer, maxConns int) *Client {
	t := &http.Transport{
		DialContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		MaxConnsPerHost:     maxConns,
		MaxIdleConnsPerHost: max(4, maxConns),
		IdleConnTimeout:     30 * time.Second,
		DisableCompression:  true,
	}
	return &Client{http: &http.Client{Transport: t}}
}

// Close drops idle connections. Calls in flight are not disturbed.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Health checks whether the daemon answers.
func (c *Client) Health(ctx context.Context) (Health, error) {
	return get[Health](ctx, c, "/v1/health")
}

// Node describes the answering node, its network and its addresses.
func (c *Client) Node(ctx context.Context) (Self, error) { return get[Self](ctx, c, "/v1/node") }

// Nodes lists the nodes of the swarm, sorted by key.
func (c *Client) Nodes(ctx context.Context) ([]Node, error) {
	return get[[]Node](ctx, c, "/v1/nodes")
}

// EntryNodes lists a few nodes through which an owner can reach the swarm.
func (c *Client) EntryNodes(ctx context.Context, owner stmt.Key) ([]Node, error) {
	return get[[]Node](ctx, c, "/v1/nodes?entries="+owner.String())
}

// BriefNodes is Nodes for an overview: addresses, packs, operators, vouches, labels and features may be missing.
// plan.Unwritable and plan.IsWitness still apply to the labels.
func (c *Client) BriefNodes(ctx context.Context) ([]Node, error) {
	return get[[]Node](ctx, c, "/v1/nodes?brief=true")
}

// NodeNames lists the names of nodes. It returns nil from a formd that is too old to know names.
func (c *Client) NodeNames(ctx context.Context) ([]NodeName, error) {
	names, err := get[[]NodeName](ctx, c, "/v1/nodes/names")
	if ExitCode(err) == ExitNotFound {
		return nil, nil
	}
	return names, err
}

// Mesh returns the answering node's mesh status.
func (c *Client) Mesh(ctx context.Context) (Mesh, error) { return get[Mesh](ctx, c, "/v1/mesh") }

// Peers lists the answering node's connections.
func (c *Client) Peers(ctx context.Context) ([]Peer, error) {
	return get[[]Peer](ctx, c, "/v1/peers")
}

// Status returns a summary of the swarm.
func (c *Client) Status(ctx context.Context) (Status, error) {
	return get[Status](ctx, c, "/v1/status")
}

// Doctor runs the node's self-checks.
func (c *Client) Doctor(ctx context.Context) ([]Check, error) {
	return get[[]Check](ctx, c, "/v1/doctor")
}

// Instances lists an owner's instances, sorted by ID. A nil owner lists all instances.
func (c *Client) Instances(ctx context.Context, owner *stmt.Key) ([]Instance, error) {
	path := "/v1/instances"
	if owner != nil {
		path += "?owner=" + url.QueryEscape(owner.String())
	}
	return get[[]Instance](ctx, c, path)
}

// Instance returns the instance with this ID, or a Problem with ExitNotFound.
func (c *Client) Instance(ctx context.Context, id string) (Instance, error) {
	i, err := get[Instance](ctx, c, instancePath(id))
	if err == nil && i.ID != id { // the caller may send the instance a command or a secret next
		return Instance{}, Problemf(ExitFailed, "the node was asked for the instance %s, and has answered with %.40q", id, i.ID)
	}
	return i, err
}

// Explain returns the reasons for the placement of each replica.
func (c *Client) Explain(ctx context.Context, id string) (Explain, error) {
	return get[Explain](ctx, c, instancePath(id)+"/explain")
}

// Events calls event for each change to the session owner's instances, until ctx ends. An empty
// instance selects all of them.
func (c *Client) Events(ctx context.Context, instance string, event func(Event) error) error {
	path := "/v1/events"
	if instance != "" {
		path += "?instance=" + url.QueryEscape(instance)
	}
	return stream(ctx, c, http.MethodGet, path, nil, event)
}

// StatusEvents calls event at once, and again whenever an instance's status, its replicas or the
// holders of its pack change. An empty instance selects all instances, without holders.
func (c *Client) StatusEvents(ctx context.Context, instance string, event func(Event) error) error {
	return stream(ctx, c, http.MethodGet, "/v1/events/status?instance="+url.QueryEscape(instance), nil, event)
}

// SwarmEvents is StatusEvents for all instances and all nodes.
func (c *Client) SwarmEvents(ctx context.Context, event func(Event) error) error {
	return stream(ctx, c, http.MethodGet, "/v1/events/status?nodes=true", nil, event)
}

// History calls event for each event in the answering node's history, oldest first. The unix socket
// sees all events. An owner's session sees the events about its instances and about nodes.
func (c *Client) History(ctx context.Context, o HistoryOptions, event func(history.PastEvent) error) error {
	q := url.Values{}
	if o.Instance != "" {
		q.Set("instance", o.Instance)
	}
	if !o.Node.IsZero() {
		q.Set("node", o.Node.String())
	}
	if !o.Since.IsZero() {
		q.Set("since", o.Since.UTC().Format(time.RFC3339Nano))
	}
	if o.Last > 0 {
		q.Set("last", strconv.Itoa(o.Last))
	}
	if o.Follow {
		q.Set("follow", "true")
	}
	if o.Placement {
		q.Set("placement", "true")
	}
	return stream(ctx, c, http.MethodGet, "/v1/history?"+q.Encode(), nil, event)
}

// Submit sends raw signed statements and returns their IDs.
func (c *Client) Submit(ctx context.Context, raws [][]byte) ([]string, error) {
	r, err := send[SubmitResponse](ctx, c, http.MethodPost, "/v1/statements", SubmitRequest{Statements: raws})
	return r.IDs, err
}

// Packs lists the packs and bases of the answering node's store.
func (c *Client) Packs(ctx context.Context) ([]Pack, error) {
	return get[[]Pack](ctx, c, "/v1/packs")
}

// Pack describes one pack in the answering node's store.
func (c *Client) Pack(ctx context.Context, cid string) (Pack, error) {
	return get[Pack](ctx, c, "/v1/packs/"+url.PathEscape(cid))
}

// FetchPack makes the node fetch a pack, and returns when the pack is complete there. Over libp2p
// the node asks the caller first, so the caller may have the only copy.
func (c *Client) FetchPack(ctx context.Context, cid string, r FetchRequest, progress func(FetchProgress)) error {
	done := false
	err := stream(ctx, c, http.MethodPost, "/v1/packs/"+url.PathEscape(cid)+"/fetch", r, func(p FetchProgress) error {
		done = done || p.Done
		if progress != nil {
			progress(p)
		}
		return nil
	})
	if err == nil && !done {
		return Problemf(ExitUnreachable, "the daemon stopped before the fetch was done")
	}
	return err
}

// Holders returns which nodes store a pack and how many should.
func (c *Client) Holders(ctx context.Context, cid string) (Holders, error) {
	return get[Holders](ctx, c, "/v1/packs/"+url.PathEscape(cid)+"/holders")
}

// Bases lists the base names this node resolves.
func (c *Client) Bases(ctx context.Context) ([]Base, error) {
	return get[[]Base](ctx, c, "/v1/bases")
}

// ImportBase names a base on the node and publishes the name to the network.
func (c *Client) ImportBase(ctx context.Context, r BaseRequest) (Base, error) {
	return send[Base](ctx, c, http.MethodPost, "/v1/bases", r)
}

// Invite creates a ticket.
func (c *Client) Invite(ctx context.Context, r InviteRequest) (Invite, error) {
	return send[Invite](ctx, c, http.MethodPost, "/v1/invites", r)
}

// Drain starts or ends a drain of the answering node.
func (c *Client) Drain(ctx context.Context, draining bool) error {
	_, err := send[DrainRequest](ctx, c, http.MethodPost, "/v1/node/drain", DrainRequest{Draining: draining})
	return err
}

// Forget permanently removes a node. It needs the unix socket of a node with the root key.
func (c *Client) Forget(ctx context.Context, node stmt.Key, r ForgetRequest) (Forgotten, error) {
	return send[Forgotten](ctx, c, http.MethodPost, "/v1/nodes/"+node.String()+"/forget", r)
}

// NameOperator assigns a node to an operator, signed by the root key. A zero operator removes the
// assignment. It needs the unix socket of a node with the root key.
func (c *Client) NameOperator(ctx context.Context, node, operator stmt.Key) error {
	_, err := send[NodeOperator](ctx, c, http.MethodPost, "/v1/nodes/"+node.String()+"/operator", NodeOperator{Operator: operator})
	return err
}

func instancePath(id string) string { return "/v1/instances/" + url.PathEscape(id) }

func get[T any](ctx context.Context, c *Client, path string) (T, error) {
	return send[T](ctx, c, http.MethodGet, path, nil)
}

// send sends a request and decodes one JSON response.
func send[T any](ctx context.Context, c *Client, method, path string, body any) (T, error) {
	var out T
	res, err := c.do(ctx, method, path, body)
	if err != nil {
		return out, err
	}
	defer res.Body.Close()
	// A list may be larger than MaxBody, so the response has a higher limit.
	if err := json.NewDecoder(io.LimitReader(res.Body, 64*MaxBody)).Decode(&out); err != nil {
		return out, c.transportProblem(ctx, fmt.Errorf("%s %s: %w", method, path, err))
	}
	return out, nil
}

// stream sends a request and passes the data of each server-sent event to f.
func stream[T any](ctx context.Context, c *Client, method, path string, body any, f func(T) error) error {
	res, err := c.do(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	err = readEvents(res.Body, func(event string, data []byte) error {
		if event == "problem" {
			p := &Problem{}
			if err := json.Unmarshal(data, p); err != nil {
				return fmt.Errorf("problem event: %w", err)
			}
			p.fillCode()
			return p
		}
		var v T
		if err := json.Unmarshal(data, &v); err != nil {
			return fmt.Errorf("event: %w", err)
		}
		return f(v)
	})
	var p *Problem
	var broken *streamError
	if !errors.As(err, &p) && errors.As(err, &broken) {
		return c.transportProblem(ctx, fmt.Errorf("%s %s: %w", method, path, err))
	}
	return err
}

// do sends one request. It returns the response if the status is 2xx, and an error otherwise.
func (c *Client) do(ctx context.Context, method, path string, body any) (*http.Response, error) {
	var r io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return nil, Problemf(ExitUsage, "%s %s: %v", method, path, err)
		}
		if limit := maxBodyOf(path); len(b) > limit {
			return nil, Problemf(ExitUsage, "the request has %d bytes; at most %d are allowed", len(b), limit)
		}
		r = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://formd"+path, r)
	if err != nil {
		return nil, Problemf(ExitUsage, "%s %s: %v", method, path, err)
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if err := c.addKeyHeaders(req); err != nil {
		return nil, err
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, c.transportProblem(ctx, err)
	}
	if res.StatusCode/100 == 2 {
		return res, nil
	}
	defer res.Body.Close()
	p := &Problem{}
	if err := json.NewDecoder(io.LimitReader(res.Body, MaxBody)).Decode(p); err != nil || p.Exit == 0 {
		return nil, Problemf(ExitFailed, "%s %s: %s", method, path, res.Status)
	}
	p.fillCode()
	return nil, p
}

func (c *Client) transportProblem(ctx context.Context, err error) error {
	var p *Problem
	switch {
	case errors.As(err, &p): // from the Dialer
		return p
	case errors.Is(err, context.DeadlineExceeded), errors.Is(ctx.Err(), context.DeadlineExceeded):
		return Problemf(ExitTimeout, "timed out: %v", err)
	case ctx.Err() != nil:
		return ctx.Err()
	}
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err
	}
	p = Problemf(ExitUnreachable, "no answer from formd: %v", err)
	p.cause = err
	return p
}
