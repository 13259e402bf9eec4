package client_test

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
)

func TestNodeBelowTheFloorServesOnlyItsUpgrade(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.IsBelowFloor.Store(true)
	_, err := client.Dial(t.Context(), client.Config{Route: swarm.Route{Socket: filepath.Join(n.Dir, "s")}})
	if !errors.Is(err, client.ErrOutdated) || !strings.Contains(fmt.Sprint(client.Explain(err)), "form node upgrade") {
		t.Errorf("Dial gives %v", err)
	}
	c := n.Dial(func(cfg *client.Config) { cfg.AnyProtocol = true })
	if _, err := c.APIAboveFloor(t.Context(), n.Key); !errors.Is(err, client.ErrOutdated) || !strings.Contains(err.Error(), "bac285a6") {
		t.Errorf("APIAboveFloor gives %v", err)
	}
}

func TestDialPrefersANodeAboveTheFloor(t *testing.T) {
	t.Parallel()
	older := clienttest.NewNode(t)
	newer := older.AddPeer()
	older.IsBelowFloor.Store(true)
	c, err := client.Dial(t.Context(), client.Config{
		Route: swarm.Route{Peers: slices.Concat(older.Addrs, newer.Addrs)}, Key: func() (ed25519.PrivateKey, error) { return clienttest.OwnerKey, nil },
	})
	must(t, err)
	self, err := c.API().Node(t.Context())
	must(t, errors.Join(err, c.Close()))
	if self.Node.Key != newer.Key {
		t.Errorf("connected to %s", self.Node.Key)
	}
}
