package main

import (
	"context"
	"errors"
	"io"
	"net"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/p2p"
)

// StartSimulated runs a node for the model test until ctx ends: without signals, and without the host's sockets.
func StartSimulated(ctx context.Context, c config.Config, tcp p2p.TCP, socket net.Listener, vms *vmhost.Fake, probeDisk func() error, callWebhook func(url string, body []byte) error, stdout, stderr io.Writer) (_ *statesync.Replica, ended chan error) {
	d := newNode(c, stdout, stderr)
	d.sim = simulation{tcp: tcp, udp: silentUDP{}, socket: socket, vms: vms, probeDisk: probeDisk, callWebhook: callWebhook}
	ctx, d.stop = context.WithCancelCause(ctx)
	ended = make(chan error, 1)
	if err := d.open(); err != nil {
		ended <- errors.Join(err, d.close())
	} else {
		go func() { ended <- errors.Join(d.serve(ctx), d.close()) }()
	}
	return d.state, ended
}

// silentUDP loses every datagram.
type silentUDP struct{ conn.Bind }

func (silentUDP) Open(uint16) ([]conn.ReceiveFunc, uint16, error) {
	return nil, config.DefaultPort, nil
}
func (silentUDP) Send([][]byte, conn.Endpoint) error { return nil }
func (silentUDP) Close() error                       { return nil }
