package series

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
)

// transfers runs as many requests at once as a place is good for. The first failure ends the others.
type transfers struct {
	ctx   context.Context
	group *errgroup.Group // nil: each request runs within start
}

func (s Series) newTransfers(ctx context.Context) transfers {
	if place.Transfers(s.Place) == 1 {
		return transfers{ctx: ctx}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(place.Transfers(s.Place))
	return transfers{ctx, group}
}

// start waits for room, and begins a request. It returns the failure of any request so far.
func (t transfers) start(request func(context.Context) error) error {
	if t.group == nil {
		return request(t.ctx)
	}
	t.group.Go(func() error { return request(t.ctx) })
	return context.Cause(t.ctx)
}

func (t transfers) wait() error {
	if t.group == nil {
		return nil
	}
	return t.group.Wait()
}

// forEach makes a request for each name, and waits for all.
func (s Series) forEach(ctx context.Context, names []string, request func(ctx context.Context, name string) error) error {
	t := s.newTransfers(ctx)
	for _, name := range names {
		if err := t.start(func(ctx context.Context) error { return request(ctx, name) }); err != nil {
			return cmp.Or(t.wait(), err)
		}
	}
	return t.wait()
}
