package client_test

import (
	"context"
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// The change to a node that the route does not name is tested with real daemons, in TestE2EConsoleOverview.
func TestARedialerEndsALostConnectionAndReturnsToTheSocket(t *testing.T) {
	t.Parallel()
	first, second := clienttest.NewNode(t), clienttest.NewNode(t)
	socket := filepath.Join(first.Dir, "link")
	must(t, os.Symlink(filepath.Join(first.Dir, "s"), socket))
	r := client.NewRedialer(client.Config{
		Route: swarm.Route{Socket: socket, Peers: second.Addrs},
		Key:   func() (ed25519.PrivateKey, error) { return clienttest.OwnerKey, nil },
	})
	defer r.Close()
	usesSocket := func() (local bool) {
		must(t, r.Use(t.Context(), func(c *client.Client) error { local = c.IsLocal(); return nil }))
		return local
	}

	err := r.UseUntilLost(t.Context(), func(ctx context.Context, c *client.Client) error {
		must(t, os.Remove(socket))
		testwait.Until(t, time.Minute, "the connection to be given up", func() bool {
			c.API().Close() // an idle connection would outlive the socket's name
			return ctx.Err() != nil
		})
		return ctx.Err()
	})
	if client.ExitCode(err) != api.ExitUnreachable {
		t.Fatalf("the follower has ended with %v", err)
	}
	if usesSocket() {
		t.Fatal("the next client uses the socket, which is gone")
	}
	must(t, os.Symlink(filepath.Join(first.Dir, "s"), socket))
	testwait.Until(t, time.Minute, "a client on the socket", usesSocket)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
