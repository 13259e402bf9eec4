package api

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

func TestASessionReadsOnlyItsOwnersUsage(t *testing.T) {
	stranger := stmt.KeyOf(key(2))
	for _, c := range []struct {
		caller Caller
		query  string
		status int
		want   stmt.Key
	}{
		{Caller{Peer: "p", Owner: ownerKey}, "", http.StatusOK, ownerKey},
		{Caller{Peer: "p", Owner: ownerKey, Device: limitedKey}, "owner=" + ownerKey.String(), http.StatusOK, ownerKey},
		{Caller{Peer: "p", Owner: ownerKey}, "owner=" + stranger.String(), http.StatusForbidden, stmt.Key{}},
		{Caller{}, "", http.StatusForbidden, stmt.Key{}},
		{Caller{Local: true}, "", http.StatusOK, stmt.Key{}},
		{Caller{Local: true}, "owner=" + stranger.String(), http.StatusOK, stranger},
		{Caller{Local: true}, "owner=x", http.StatusBadRequest, stmt.Key{}},
		{Caller{Local: true}, "since=today", http.StatusBadRequest, stmt.Key{}},
		{Caller{Local: true}, "step=61", http.StatusBadRequest, stmt.Key{}},
		{Caller{Local: true}, "from=-1", http.StatusBadRequest, stmt.Key{}},
	} {
		var asked stmt.Key
		serve := usageRoute(&server{Usage: struct{ Usage }{}}, func(_ Usage, _ context.Context, o UsageOptions) (int, error) {
			asked = o.Owner
			return 0, nil
		})
		w := httptest.NewRecorder()
		if err := serve.respond(w, httptest.NewRequestWithContext(WithCaller(t.Context(), c.caller), "GET", "/?"+c.query, nil)); err != nil {
			WriteProblem(w, err)
		}
		if w.Code != c.status || asked != c.want {
			t.Errorf("%+v with %q gets %d, for the owner %q", c.caller, c.query, w.Code, asked)
		}
	}
}
