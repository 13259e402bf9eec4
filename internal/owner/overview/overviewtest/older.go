package overviewtest

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/protocol/api"
)

// MakeOlder gives Nodes[n] the labels of the release acb620b3. The answering node also loses the features and the
// routes of overviews that this release lacks.
func (s *Swarm) MakeOlder(n int) {
	s.t.Helper()
	s.ChangeNode(n, func(record *crdt.Node) {
		record.Version, record.Labels = "acb620b3", map[string]string{plan.VolumesLabel: plan.VolumesKept}
	})
	if n == 0 {
		s.isOlder.Store(true)
	}
}

func (s *Swarm) asItsVersion(present http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case !s.isOlder.Load():
			present.ServeHTTP(w, r)
		case strings.HasSuffix(path, "/what-if"), strings.HasPrefix(path, "/v1/usage"), path == "/v1/events/status":
			api.WriteProblem(w, api.Problemf(api.ExitNotFound, "%s %s: no such endpoint; see /v1/openapi.yaml", r.Method, path))
		case path == "/v1/node":
			answer := httptest.NewRecorder()
			present.ServeHTTP(answer, r)
			var self api.Self
			err := json.Unmarshal(answer.Body.Bytes(), &self)
			if self.Node.Features = nil; err == nil {
				err = json.NewEncoder(w).Encode(self)
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		default:
			present.ServeHTTP(w, r)
		}
	})
}
