package identity

import (
	"bytes"
	"crypto/ed25519"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/stmt"
)

// Prefix and zone are fixed when a network is created. Asking for others is an error.
func TestSettingsAreFixed(t *testing.T) {
	now := time.Now()
	made := config.Config{Data: t.TempDir(), MeshPrefix: "100.64.0.0/10", MeshZone: "fog.example.org"}
	first, err := Load(made, now)
	if err != nil {
		t.Fatal(err)
	}
	want := stmt.Settings{Prefix4: netip.MustParsePrefix("100.64.0.0/10"), Zone: "fog.example.org"}
	if first.Settings != want || first.Network() == stmt.NewNetworkID(first.Name, first.Root) {
		t.Errorf("%+v", first.networkFile)
	}
	first.InviteSeed = bytes.Repeat([]byte{1}, ed25519.SeedSize)
	first.Invite, err = stmt.NewInvite(first.RootKey, first.Network(), first.InviteSeed, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode}, Expires: now.Unix() + 60})
	if err != nil {
		t.Fatal(err)
	}
	ticket := first.BuildTicket(nil).String()
	joined := config.Config{Data: t.TempDir(), Join: ticket}
	second, err := Load(joined, now)
	if err != nil || second.Settings != want || second.Network() != first.Network() {
		t.Fatalf("%+v, %v", second, err)
	}
	open := config.Config{Data: t.TempDir(), Network: "fog", MeshZone: "fog.example.org"}
	third, err := Load(open, now)
	if err != nil || third.Network() != (stmt.Settings{Zone: "fog.example.org"}).NetworkID("fog", stmt.Key{}) {
		t.Errorf("an open network: %+v, %v", third, err)
	}
	for _, c := range []struct {
		name   string
		base   config.Config
		change func(*config.Config)
		says   string // the expected error; empty for none
	}{
		{"again", made, func(*config.Config) {}, ""},
		{"unsaid", made, func(c *config.Config) { c.MeshPrefix, c.MeshZone = "", "" }, ""},
		{"another prefix", made, func(c *config.Config) { c.MeshPrefix = "10.128.0.0/9" }, `--mesh-prefix 10.128.0.0/9: network "private" has 100.64.0.0/10`},
		{"another zone", made, func(c *config.Config) { c.MeshZone = "dev.formation.cloud" }, `--mesh-zone dev.formation.cloud: network "private" has fog.example.org`},
		{"joined again", joined, func(c *config.Config) { c.MeshZone = "fog.example.org" }, ""},
		{"joined with another zone", joined, func(c *config.Config) { c.MeshZone = "a.b" }, "has fog.example.org"},
		{"joining with the ticket's prefix", joined, func(c *config.Config) { c.Data, c.MeshPrefix = t.TempDir(), "100.64.0.0/10" }, ""},
		{"joining otherwise", joined, func(c *config.Config) { c.Data, c.MeshPrefix = t.TempDir(), "10.0.0.0/8" }, "--mesh-prefix 10.0.0.0/8: the ticket has 100.64.0.0/10"},
	} {
		cfg := c.base
		c.change(&cfg)
		id, err := Load(cfg, now)
		switch {
		case c.says == "" && (err != nil || id.Network() != first.Network()):
			t.Errorf("%s: %v", c.name, err)
		case c.says != "" && (api.ExitCode(err) != api.ExitUsage || !strings.Contains(err.Error(), c.says)):
			t.Errorf("%s: %v, want %q", c.name, err, c.says)
		}
	}
}

// A start with unchanged settings writes nothing, so it works on a full disk.
func TestAnUnchangedNetworkIsNotWritten(t *testing.T) {
	path := filepath.Join(t.TempDir(), "network.json")
	save := func(m networkFile) os.FileInfo {
		t.Helper()
		if err := m.save(path); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return info
	}
	first := save(networkFile{Name: "a"})
	if !os.SameFile(first, save(networkFile{Name: "a"})) {
		t.Error("an unchanged network file was rewritten")
	}
	if os.SameFile(first, save(networkFile{Name: "b"})) {
		t.Error("a changed network file was not written")
	}
}
