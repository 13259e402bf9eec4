package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/protocol/accesslog"
)

// AccessLog returns requests that the answering node has served for an instance's sites.
func (c *Client) AccessLog(ctx context.Context, id string, q accesslog.Query) (accesslog.Page, error) {
	values := url.Values{"tail": {strconv.Itoa(q.Tail)}}
	if !q.After.IsZero() {
		values.Set("after", q.After.UTC().Format(time.RFC3339Nano))
	}
	return get[accesslog.Page](ctx, c, "/v1/instances/"+url.PathEscape(id)+"/access-log?"+values.Encode())
}

func (s *server) handleAccessLog(r *http.Request, spec crdt.Spec) (any, error) {
	var q accesslog.Query
	var err error
	if text := r.URL.Query().Get("tail"); text != "" {
		if q.Tail, err = strconv.Atoi(text); err != nil || q.Tail < 0 || q.Tail > accesslog.MaxTail {
			return nil, Problemf(ExitUsage, "tail: %.40q is not a whole number from 0 to %d", text, accesslog.MaxTail)
		}
	}
	if text := r.URL.Query().Get("after"); text != "" {
		if q.After, err = time.Parse(time.RFC3339Nano, text); err != nil {
			return nil, Problemf(ExitUsage, "after: %.40q is not a time such as 2006-01-02T15:04:05Z", text)
		}
	}
	if s.AccessLog == nil {
		return accesslog.Page{Entries: []accesslog.Entry{}}, nil
	}
	return s.AccessLog(accesslog.Site{Owner: spec.Owner.String(), Instance: spec.ID}, q)
}
