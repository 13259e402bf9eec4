package api

import (
	"context"
	"net/http"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// ProtoOwner carries an owner's stream to a confidential guest (OwnerRequest first).
const ProtoOwner = "owner/1"

// OwnerRequest opens a ProtoOwner stream on the replica's host. After a StreamReply with OK set, the bytes are
// those of package ownerstream, which the host cannot read. The guest applies the scopes of a limited key.
type OwnerRequest struct {
	Instance string `json:"instance"` // instance ID
	Slot     int    `json:"slot"`
}

// KeyRequests is a node's account of a confidential instance's key. The owner verifies Requests and News.
type KeyRequests struct {
	// Requests are those of the node's replicas and key keepers that still need an answer.
	Requests []custody.Request `json:"requests"`
	// News has the statements about the instance and this node, and the marks that the node knows.
	News custody.News `json:"news"`
	// Keepers are the nodes that should run a key keeper, and Holders those whose key keeper has the key for
	// the current release. A node knows that of itself. Only one of the Keepers hears it from the others. Both
	// are sorted.
	Keepers []stmt.Key `json:"keepers"`
	Holders []stmt.Key `json:"holders"`
	// Endorsement is that of any of the node's guests for the instance. It shows which processor the node has.
	Endorsement custody.Endorsement `json:"endorsement,omitzero"`
	// RevocationLists are the newest that the node has from its processor's vendor, in DER.
	RevocationLists [][]byte `json:"revocation_lists,omitempty"`
}

// Keys is a node's part in the keys of confidential instances. The node cannot read them.
type Keys interface {
	Requests(ctx context.Context, instance string) KeyRequests
	// Answer passes an answer to the guest that it is for. If that guest has ended, it does nothing.
	Answer(ctx context.Context, instance string, a custody.Answer) error
	// Evidence returns that of the instance's running replicas on this node. It omits the root node of a pack that
	// the caller may not fetch.
	Evidence(ctx context.Context, instance string) []custody.Request
}

// KeyRequests asks the node which of its guests need the key of an instance.
func (c *Client) KeyRequests(ctx context.Context, instance string) (KeyRequests, error) {
	return get[KeyRequests](ctx, c, instancePath(instance)+keysPath)
}

// AnswerKeys returns when the node's guests have accepted the owner's answers. An answer for a guest that has
// ended meanwhile is no error: the next KeyRequests has the request of its successor.
func (c *Client) AnswerKeys(ctx context.Context, instance string, answers []custody.Answer) error {
	for _, a := range answers { // each contains all of the instance's secrets
		if _, err := send[KeyAnswered](ctx, c, http.MethodPost, instancePath(instance)+keysPath, a); err != nil {
			return err
		}
	}
	return nil
}

// Evidence returns the evidence of an instance's running replicas on the answering node. The caller verifies it.
// Roots lacks the root node of a private pack that the caller may not fetch.
func (c *Client) Evidence(ctx context.Context, instance string) ([]custody.Request, error) {
	return get[[]custody.Request](ctx, c, instancePath(instance)+"/evidence")
}

// KeyAnswered names the guest that an answer was for.
type KeyAnswered struct {
	GuestKey stmt.Key `json:"guest_key"`
}

const keysPath = "/keys"

// maxBodyOf returns the size limit of a request's body. An answer with a key contains an instance's secrets.
func maxBodyOf(path string) int {
	if strings.HasSuffix(path, keysPath) {
		return custody.MaxMessage/3*4 + MaxBody
	}
	return MaxBody
}

// CheckPlainAccess returns a Problem if an instance is confidential, so that its node cannot reach inside it.
func CheckPlainAccess(spec *appspec.Spec) error {
	if !spec.IsConfidential() {
		return nil
	}
	return Problemf(ExitFailed, "%s is confidential, so its node cannot reach its commands, logs and ports", spec.Name).
		WithHint("use form exec, form logs or form forward, which connect to the guest itself")
}

// withKeys passes the confidential instance of the request's path to a handler.
func (s *server) withKeys(handle handlerOf[appspec.Spec]) handler {
	return func(r *http.Request) (any, error) {
		spec, err := s.findInstance(s.State.View(), r)
		switch {
		case err != nil:
			return nil, err
		case !spec.IsConfidential():
			return nil, Problemf(ExitUsage, "%s is not confidential, so it has neither a key nor evidence", spec.Name)
		case s.Keys == nil:
			return nil, Problemf(ExitNotFound, "this node runs no confidential guests")
		}
		return handle(r, spec)
	}
}

func (s *server) handleKeyRequests(r *http.Request, spec appspec.Spec) (any, error) {
	out := s.Keys.Requests(r.Context(), spec.ID)
	out.Requests = append([]custody.Request{}, out.Requests...)
	out.Keepers, out.Holders = append([]stmt.Key{}, out.Keepers...), append([]stmt.Key{}, out.Holders...)
	return out, nil
}

func (s *server) handleKeyAnswer(r *http.Request, spec appspec.Spec, answer custody.Answer) (any, error) {
	return KeyAnswered{answer.GuestKey}, s.Keys.Answer(r.Context(), spec.ID, answer)
}

func (s *server) handleEvidence(r *http.Request, spec appspec.Spec) (any, error) {
	return append([]custody.Request{}, s.Keys.Evidence(r.Context(), spec.ID)...), nil
}
