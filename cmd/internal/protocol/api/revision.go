package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// Revision changes whenever an instance's spec or one of its secrets does.
func Revision(spec appspec.Spec, secrets []crdt.Secret) string {
	h := sha256.New()
	for _, s := range secrets {
		h.Write(s.Box)
	}
	return fmt.Sprintf("%d.%d.%x", spec.Epoch, spec.Generation, h.Sum(nil)[:8])
}

// lockRevision refuses a submission that builds on another revision of its instance than this node has. Until unlock,
// other such submissions for that instance wait.
func (s *server) lockRevision(r *http.Request) (unlock func(), err error) {
	id, done := r.URL.Query().Get("instance"), make(chan struct{})
	if id == "" {
		return func() {}, nil
	}
	for {
		other, isBusy := s.submitting.LoadOrStore(id, done)
		if !isBusy {
			break
		}
		if !wakeup.Wait(r.Context(), other.(chan struct{})) {
			return nil, r.Context().Err()
		}
	}
	unlock = func() {
		s.submitting.Delete(id)
		close(done)
	}
	if s.AwaitTurn != nil {
		s.AwaitTurn(r.Context(), id)
	}
	if err := r.Context().Err(); err != nil { // the client has left before its turn
		unlock()
		return nil, err
	}
	v := s.State.View()
	if spec, exists := v.Instance(id); exists && Revision(spec, v.Secrets(id)) != r.URL.Query().Get("revision") {
		unlock()
		return nil, Problemf(ExitFailed, "another command has changed %s in the meantime", spec.Name).withStatus(http.StatusConflict)
	}
	return unlock, nil
}

// SubmitOn is Submit for statements that build on a Revision of an instance. If the node has another one, it stores
// nothing, and isStale is true.
func (c *Client) SubmitOn(ctx context.Context, instance, revision string, raws [][]byte) (isStale bool, err error) {
	query := url.Values{"instance": {instance}, "revision": {revision}}
	_, err = send[SubmitResponse](ctx, c, http.MethodPost, "/v1/statements?"+query.Encode(), SubmitRequest{Statements: raws})
	p, isProblem := errors.AsType[*Problem](err)
	return isProblem && p.Status == http.StatusConflict, err
}
