package gather

import (
	"cmp"
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// maxNodes limits the nodes that are asked, because any node can declare itself an ingress.
const maxNodes = 64

type swarmSource struct {
	c     *client.Client
	i     api.Instance
	noted map[stmt.Key]bool
}

// SourceOf returns the ingress nodes that serve an instance.
func SourceOf(c *client.Client, i api.Instance) (Source, error) {
	if err := cmp.Or(c.RequireOwner(i), client.RequireWholeSite(i, "access log", "site", "log")); err != nil {
		return nil, err
	}
	if i.Confidential {
		return nil, usererr.Errorf(api.ExitUsage, "%s is confidential, so no ingress sees its requests", i.Name).
			Hint("let the app print them, and run: {form logs %s}", i.Name)
	}
	return &swarmSource{c, i, map[stmt.Key]bool{}}, nil
}

// List warns once about each ingress whose requests are missing.
func (s *swarmSource) List(ctx context.Context) (out []Ingress, err error) {
	nodes, err := s.c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	spec := appspec.Spec{ID: s.i.ID, Owner: s.i.Owner}
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool {
		return n.Labels[nodelabel.Ingress] == "" || !nodelabel.ServesSite(n.Labels, &spec)
	})
	for _, n := range nodes {
		name, why := s.c.NodeName(ctx, n.Key), ""
		switch {
		case n.Labels[accesslog.Label] == "":
			why = "it keeps no access log"
		case n.Live == "dead":
			why = "it is down"
		case len(out) == maxNodes:
			why = "there are too many ingress nodes"
		default:
			out = append(out, Ingress{n.Key, name})
		}
		if why != "" && !s.noted[n.Key] {
			s.noted[n.Key] = true
			progress.Warn(ctx, "access-log", "the requests that node %s serves are missing, because %s", name, why)
		}
	}
	if !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Labels[accesslog.Label] != "" }) {
		return nil, usererr.Errorf(api.ExitNotFound, "no ingress that serves %s keeps an access log", s.i.Name).
			Hint("an operator starts one with this version of formd: formd run --ingress --ingress-log short")
	}
	return out, nil
}

func (s *swarmSource) Read(ctx context.Context, node stmt.Key, q accesslog.Query) (accesslog.Page, error) {
	n, err := s.c.APIOf(ctx, node)
	if err != nil {
		return accesslog.Page{}, err
	}
	return n.AccessLog(ctx, s.i.ID, q)
}
