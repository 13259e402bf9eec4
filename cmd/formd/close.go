package main

import (
	"context"
	"errors"
	"net"
	"net/http"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
)

func (d *formd) addServer(s *http.Server, l net.Listener) {
	d.servers = append(d.servers, server{l: l, serve: func(ctx context.Context) error { return serveHTTP(ctx, s, l) }})
}

// close releases what open acquired, in reverse order. After serve, the running parts have already
// closed themselves.
func (d *formd) close() error {
	var errs []error
	if !d.serving {
		for _, s := range d.servers {
			errs = append(errs, s.l.Close())
		}
		if d.mesh.host != nil {
			d.mesh.host.close()
		}
		if d.node != nil {
			// A node that never ran is released by running it with a cancelled context.
			ended, end := context.WithCancel(context.Background())
			end()
			errs = append(errs, d.node.Run(ended))
		}
		if d.state != nil {
			errs = append(errs, d.state.Close())
		}
	}
	errs = append(errs, d.sites.close())
	if d.mesh.socket != nil {
		errs = append(errs, d.mesh.socket.Close())
	}
	if d.store != nil {
		errs = append(errs, d.store.Close())
	}
	if d.history != nil {
		d.history.Close()
	}
	if d.lock != nil {
		errs = append(errs, d.lock.Close())
	}
	return errors.Join(errs...)
}

// fetcher connects the store to the network. It embeds the node, because the store also looks for
// optional methods that store.Fetcher does not list.
type fetcher struct{ *p2p.Node }

// Without ID, a node cannot distinguish its own share of a fetch from the shares of other nodes.
var _ interface {
	store.Fetcher
	ID() peer.ID
	Peers() []peer.ID
} = fetcher{}

// Broke reports a peer that sent other blocks than it was asked for.
func (f fetcher) Broke(p peer.ID, err error) { f.Node.Broke(p, p2p.Blocks, err) }
