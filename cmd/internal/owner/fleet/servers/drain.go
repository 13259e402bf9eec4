package servers

import (
	"cmp"
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// FindServer returns the given target if it has a Host, and otherwise how this machine has logged in to a
// node's server. The Host is empty if it never has.
func (b Book) FindServer(node stmt.Key, given rootshell.Target) (rootshell.Target, error) {
	if given.Host != "" {
		return given, nil
	}
	entries, err := b.load()
	e, _ := lists.Find(entries, func(e bookEntry) bool { return e.Node == node })
	e.SSH.Identity = cmp.Or(given.Identity, e.SSH.Identity)
	return e.SSH, err
}

// SetDraining starts or ends the drain of a node. It logs in to the server, because only a node's socket can do that.
func (l Laptop) SetDraining(ctx context.Context, target rootshell.Target, node stmt.Key, on bool) error {
	s, err := l.open(ctx, target)
	if err != nil {
		return err
	}
	defer s.Close()
	if key, err := s.identifyNode(ctx); err != nil {
		return err
	} else if key != node {
		return usererr.Errorf(api.ExitNotFound, "%s is not the server of that node; nothing was changed", target.Host).Hint("name the right one with --ssh")
	}
	return s.setDraining(ctx, on)
}

func (s *server) setDraining(ctx context.Context, on bool) error {
	if on {
		return s.do(ctx, "drain", vars{"verb": "drain"}, "starting the drain", "drain the node")
	}
	return s.do(ctx, "drain", vars{"verb": "undrain"}, "ending the drain", "end the drain")
}
