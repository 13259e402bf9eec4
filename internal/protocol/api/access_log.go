package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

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

func (s *server) handleAccessLog(w http.ResponseWriter, r *http.Request) error {
	spec, err := s.findOwnInstance(s.State.View(), r)
	if err != nil {
		return err
	}
	var q accesslog.Query
	if text := r.URL.Query().Get("tail"); text != "" {
		if q.Tail, err = strconv.Atoi(text); err != nil || q.Tail < 0 || q.Tail > accesslog.MaxTail {
			return Problemf(ExitUsage, "tail: %.40q is not a whole number from 0 to %d", text, accesslog.MaxTail)
		}
	}
	if text := r.URL.Query().Get("after"); text != "" {
		if q.After, err = time.Parse(time.RFC3339Nano, text); err != nil {
			return Problemf(ExitUsage, "after: %.40q is not a time such as 2006-01-02T15:04:05Z", text)
		}
	}
	page := accesslog.Page{Entries: []accesslog.Entry{}}
	if s.AccessLog != nil {
		if page, err = s.AccessLog(accesslog.Site{Owner: spec.Owner.String(), Instance: spec.ID}, q); err != nil {
			return err
		}
	}
	return replyJSON(w, page)
}
