package main

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/report/eventlog"
	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/internal/wakeup"
)

// ticketOfNewNetwork creates a network and returns a ticket for role that is valid for ttl.
func ticketOfNewNetwork(t *testing.T, role stmt.Role, ttl time.Duration) string {
	t.Helper()
	id, err := identity.Load(config.Config{Data: t.TempDir()}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	id.InviteSeed = nodetest.NewSeed()
	id.Invite, err = stmt.NewInvite(id.RootKey, id.Network(), id.InviteSeed, stmt.InviteBody{Roles: []stmt.Role{role}, Expires: time.Now().Add(ttl).Unix()})
	if err != nil {
		t.Fatal(err)
	}
	return id.BuildTicket(nil).String()
}

// Only a node that created its own network is told when a ticket replaces that network.
func TestTicketOfAnotherNetwork(t *testing.T) {
	for _, first := range []config.Config{{}, {Network: "fog"}, {Join: ticketOfNewNetwork(t, stmt.RoleNode, time.Hour)}} {
		first.Data = t.TempDir()
		before, err := identity.Load(first, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		_, err = identity.Load(config.Config{Data: first.Data, Join: ticketOfNewNetwork(t, stmt.RoleNode, time.Hour)}, time.Now())
		hint := hintFor(err)
		if api.ExitCode(err) != api.ExitUsage || !strings.Contains(hint, "another --data") || strings.Contains(hint, "a ticket replaces that network") != before.Fresh {
			t.Errorf("the node created its own network = %t: %v; hint: %s", before.Fresh, err, hint)
		}
		if after, err := identity.Load(first, time.Now()); err != nil || after.Network() != before.Network() {
			t.Errorf("the node has lost its network: %v", err)
		}
	}
}

func TestUnusableTicketIsExplained(t *testing.T) {
	for _, c := range []struct {
		ticket string
		code   int
		want   string
	}{
		{ticketOfNewNetwork(t, stmt.RoleOwner, time.Hour), api.ExitNotAllowed, " does not admit a node: it is only for owners or operators\n"},
		{ticketOfNewNetwork(t, stmt.RoleNode, -time.Hour), api.ExitNotAllowed, " does not admit a node: the invite expired at "},
		{"hello", api.ExitUsage, " is invalid: it does not begin with "},
	} {
		file := filepath.Join(t.TempDir(), "ticket")
		nodetest.WriteFile(t, file, []byte(c.ticket), 0o600)
		for name, args := range map[string][]string{"the ticket": {"--join", c.ticket}, "formd: the ticket in " + file: {"--join-file", file}} {
			code, _, stderr := command(slices.Concat([]string{"run", "--data", t.TempDir()}, quietArgs, args)...)
			if code != c.code || !strings.Contains(stderr, name+c.want) || !strings.Contains(stderr, "form net invite --role node") || strings.Contains(stderr, "stmt: ") {
				t.Errorf("%s: exit %d, %q; want %q", args[0], code, stderr, name+c.want)
			}
		}
	}
}

func TestBusyUDPPortNamesItsFlag(t *testing.T) {
	busy, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	port := fmt.Sprint(busy.LocalAddr().(*net.UDPAddr).Port)
	for flag, args := range map[string][]string{
		"--listen":    {"--listen", "/ip4/127.0.0.1/udp/" + port + "/quic-v1"},
		"--mesh-port": {"--listen", "/ip4/127.0.0.1/tcp/0", "--mesh-port", port},
	} {
		dir := t.TempDir()
		code, _, stderr := command(slices.Concat([]string{"run", "--data", dir, "--api", "unix://" + dir + "/s"}, quietArgs[:slices.Index(quietArgs, "--listen")], args)...)
		want := "formd: cannot listen on /ip4/127.0.0.1/udp/" + port + ": the port is in use\n"
		if code != api.ExitFailed || !strings.Contains(stderr, want) || !strings.HasSuffix(stderr, flag+"\n") {
			t.Errorf("%s: exit %d, %q", flag, code, stderr)
		}
	}
}

func TestListenProblemNamesTheCause(t *testing.T) {
	for errno, want := range map[syscall.Errno]string{syscall.EACCES: "may not open that port", syscall.EADDRNOTAVAIL: "does not have that address"} {
		err := listenProblem("--web", "ADDR", fmt.Errorf("bind: %v", errno))
		if !strings.HasSuffix(err.Error(), want) || !strings.Contains(hintFor(err), "--web") {
			t.Errorf("%v: %v; hint: %s", errno, err, hintFor(err))
		}
	}
}

// The errors are made up, because root, which may run this test, is denied nothing.
func TestDeniedPathNamesItsOwner(t *testing.T) {
	data, sockets := t.TempDir(), t.TempDir()
	c := config.Config{Data: data, API: "unix://" + sockets + "/api.sock"}
	denied := func(path string) error {
		return explainOpenError(c, "step", &fs.PathError{Op: "open", Path: path, Err: syscall.EACCES})
	}
	check := func(err error, detail, hint string) {
		t.Helper()
		if api.ExitCode(err) != api.ExitFailed || !strings.Contains(err.Error(), detail) || !strings.Contains(hintFor(err), hint) {
			t.Errorf("%v; hint: %s; want %q and %q", err, hintFor(err), detail, hint)
		}
	}
	self := userName(os.Geteuid())
	check(denied(data+"/lock"), "may not use "+data+", which belongs to "+self, "chmod u+rwX "+data)
	bind := &net.OpError{Op: "listen", Addr: &net.UnixAddr{Name: c.Socket()}, Err: syscall.EACCES}
	check(explainOpenError(c, "api", bind), "may not use "+sockets+",", "chmod u+rwX "+sockets)
	if err := denied(data + "-other"); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("an unrelated path is blamed on the data directory: %v", err)
	}
	const other = 54321
	if os.Chown(data, other, -1) == nil {
		check(denied(data+"/lock"), "belongs to "+userName(other), "run formd as "+userName(other)+", or use --data")
	}
}

func TestDamagedIdentityHasAHint(t *testing.T) {
	for file, want := range map[string]string{"node.key": "as a new node", "root.key": "without the root key", "network.json": "--join"} {
		c := config.Config{Data: t.TempDir()}
		if _, err := identity.Load(c, time.Now()); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(filepath.Join(c.Data, file), 0); err != nil {
			t.Fatal(err)
		}
		if _, err := identity.Load(c, time.Now()); err == nil || !strings.Contains(hintFor(err), want) {
			t.Errorf("empty %s: %v; hint: %s", file, err, hintFor(err))
		}
	}
	if got := hintFor(usageProblem(config.Config{Join: "form1cut"}.Validate())); !strings.Contains(got, "copy the whole ticket") {
		t.Errorf("the hint for a truncated ticket is: %s", got)
	}
}

// A failed start is recorded with its cause, and the next start does not call it a crash.
func TestFailedStartIsRecorded(t *testing.T) {
	taken := nodetest.OccupyPort(t)
	p := newProc(t, "--metrics", taken.Addr().String())
	p.launch()
	testwait.UntilNil(t, time.Minute, "formd ends", func() error {
		if !wakeup.IsClosed(p.exited) {
			return errors.New("formd is still running")
		}
		return nil
	})
	log := slog.New(slog.DiscardHandler)
	past := eventlog.Open(filepath.Join(p.dir, "data", "history"), history.DefaultLimits, log)
	defer past.Close()
	next := events.New(events.Config{History: past, ShowNode: stmt.Key.Short, Now: time.Now, Logger: log})
	next.RecordStart("v1", config.Config{}, filepath.Join(p.dir, "settings"))
	found, _, _ := past.Select(0, func(*history.PastEvent) bool { return true })
	if got := fmt.Sprint(found); !strings.Contains(got, "could not start formd: ") || !strings.Contains(got, taken.Addr().String()) || strings.Contains(got, "crashed") {
		t.Error(got)
	}
}
