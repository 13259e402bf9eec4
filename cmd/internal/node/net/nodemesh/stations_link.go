package nodemesh

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// The pause between two attempts to reach a guest's shim, and between two rounds of statements.
const (
	linkRetry       = time.Second
	statementsPause = time.Second
)

// run keeps the guest connected until ctx ends.
func (l *guestLink) run(ctx context.Context) {
	var both sync.WaitGroup
	defer both.Wait()
	both.Go(func() {
		l.retryForever(ctx, "port", func() error {
			port, err := l.s.vms.Mesh(ctx, l.id)
			if err != nil {
				return err
			}
			return l.forwardDatagrams(ctx, port)
		})
	})
	both.Go(func() {
		l.retryForever(ctx, "news", func() error {
			stream, err := l.s.vms.MeshNews(ctx, l.id)
			if err != nil {
				return err
			}
			return l.sendStatements(ctx, stream)
		})
	})
}

// retryForever calls do again whenever it returns, until ctx ends.
func (l *guestLink) retryForever(ctx context.Context, what string, do func() error) {
	for ctx.Err() == nil {
		err := panics.Contained(panics.Guest, do)()
		if ctx.Err() == nil {
			l.s.log.Debug("mesh: cannot reach a guest", "vm", l.id, "what", what, "err", err)
		}
		wakeup.Sleep(ctx, linkRetry)
	}
}

// forwardDatagrams moves datagrams both ways until the port or ctx ends. It closes port.
func (l *guestLink) forwardDatagrams(ctx context.Context, port *vmhost.MeshPort) error {
	ctx, cancel := context.WithCancel(ctx)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer cancel()
	stop := context.AfterFunc(ctx, func() { port.Close() })
	defer stop()
	writing.Go(func() {
		defer panics.Contain(panics.Packet, nil)
		defer port.Close()
		for err := port.Locate(l.currentLocations()); err == nil; {
			select {
			case <-ctx.Done():
				return
			case <-l.locationsChanged:
				err = port.Locate(l.currentLocations())
			case <-l.out.Ready():
				err = l.out.SendTo(port)
			}
		}
	})
	for {
		all, to, err := port.ReceiveAll()
		if err != nil {
			return err
		}
		l.s.send(l.id, all, to)
	}
}

// sendStatements sends all statements to the guest, and then each change, until the stream or ctx
// ends. It closes stream.
func (l *guestLink) sendStatements(ctx context.Context, stream net.Conn) error {
	stop := context.AfterFunc(ctx, func() { stream.Close() })
	defer stop()
	defer stream.Close()
	var teller guestwire.StatementSender
	for problem := ""; ; {
		report, err := teller.Round(stream, l.currentStatements())
		if err != nil {
			return err
		}
		if report.Problem != problem {
			// The guest decides which statements it accepts, and this text is its own.
			problem = report.Problem
			l.s.log.Info("mesh: a guest refuses a statement", "vm", l.id, "refused", report.Refused, "reason", problem)
		}
		wakeup.Sleep(ctx, statementsPause)
		if !wakeup.Wait(ctx, l.bundleChanged) {
			return nil
		}
	}
}
