package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/internal/whole"
)

// signalError names the signal that ends formd.
type signalError struct{ os.Signal }

func (e *signalError) Error() string {
	if s, ok := e.Signal.(syscall.Signal); ok {
		return unix.SignalName(s)
	}
	return e.String()
}

// watchSignals calls first for the first SIGTERM, SIGINT or SIGHUP; a second signal exits at once.
// An ignored SIGHUP, as under nohup, stays ignored. The returned function stops the watch.
func watchSignals(log *slog.Logger, first func(*signalError)) (end func()) {
	ch := make(chan os.Signal, 2)
	signal.Notify(ch, syscall.SIGTERM, syscall.SIGINT)
	if !signal.Ignored(syscall.SIGHUP) {
		signal.Notify(ch, syscall.SIGHUP)
	}
	done := make(chan struct{})
	go func() {
		for n := 0; ; n++ {
			select {
			case s := <-ch:
				err := &signalError{s}
				if n > 0 {
					log.Warn("second signal received; formd exits at once", "signal", err.Error())
					os.Exit(api.ExitFailed)
				}
				log.Info("stopping", "signal", err.Error())
				first(err)
			case <-done:
				return
			}
		}
	}()
	return func() {
		signal.Stop(ch)
		close(done)
	}
}

// announceReady waits until the node is up, then prints the ready line and notifies systemd.
func (d *formd) announceReady(ctx context.Context) error {
	if !wakeup.Wait(ctx, d.node.Ready()) {
		return nil
	}
	if d.id.Fresh {
		t, err := d.id.SignInvite(d.membership.TicketAddrs(), stmt.InviteBody{
			Roles: []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, Expires: d.now().Add(firstInviteTTL).Unix(),
		})
		if err != nil {
			return fmt.Errorf("ticket: %w", err)
		}
		fmt.Fprintf(d.stderr, "formd: created a private network; its root key is in %s\n", d.dataPath("root.key"))
		if err := d.printFirstTicket(t); err != nil {
			return err
		}
	}
	found := d.findMembers(ctx)
	if ctx.Err() != nil {
		return nil
	}
	if !d.waitUntilAdmitted(ctx) {
		return nil
	}
	if found == 0 {
		d.reportAlone()
	}
	if d.id.First && d.id.HasPublicTicket() && len(d.cfg.Operator) == 0 {
		fmt.Fprintf(d.stderr,
			"formd: this node has joined a public network; to become its operator, run on this machine: form kit init, then form node operator %s\n", d.id.NodeKey())
	}
	if _, err := fmt.Fprintf(d.stdout, "ready peer=%s api=%s listen=%s members=%d\n",
		d.id.NodeKey(), d.cfg.Socket(), strings.Join(d.node.Addrs(), ","), found); err != nil {
		return fmt.Errorf("ready line: %w", err)
	}
	d.notifySystemd(daemon.SdNotifyReady)
	return nil
}

// printFirstTicket prints the first ticket of a new network. It writes the ticket to a file instead
// if --invite-file is set, or if stderr is no terminal, because others may read a log.
func (d *formd) printFirstTicket(t api.Invite) error {
	until := t.Expires.Format(time.DateOnly)
	file := d.cfg.InviteFile
	if stderr, ok := d.stderr.(*os.File); file == "" && (!ok || !term.IsTerminal(int(stderr.Fd()))) {
		file = d.dataPath("ticket")
	}
	if file == "" {
		fmt.Fprintf(d.stderr, "formd: other nodes can join until %s with: formd run --join TICKET\nticket: %s\n", until, t.Ticket)
		return nil
	}
	if err := whole.Write(file, []byte(t.Ticket+"\n"), 0o600); err != nil {
		return fmt.Errorf("invite-file: %w", err)
	}
	fmt.Fprintf(d.stderr, "formd: other nodes can join until %s with the ticket in %s: formd run --join-file %s\n", until, file, file)
	return nil
}

func (d *formd) notifySystemd(state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		d.log.Warn("cannot notify systemd", "err", err)
	}
}

// firstInviteTTL is the lifetime of a new network's first ticket.
const firstInviteTTL = 30 * 24 * time.Hour
