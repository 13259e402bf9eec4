// Package identity keeps a node's keys and its network in the data directory, and makes tickets to that network.
//
// Guarantees: a node never changes its network, nor that network's settings. An unchanged identity is not written, so a
// node can restart on a full disk.
//
// Not guaranteed: that the network still admits the node; see package membership.
package identity

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/nodekeys"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/whole"
)

// Identity holds this node's key and its network. It is stored in the data directory: node.key and
// root.key (see package nodekeys) and network.json.
type Identity struct {
	Key            ed25519.PrivateKey
	RootKey        ed25519.PrivateKey // nil unless this node holds it
	Member         []byte             // raw statement that admits Key; nil in an open network
	Fresh          bool               // this start created the network
	First          bool               // this is the node's first start in its network
	bootstrapFlags []string           // --bootstrap
	Warnings       []string           // for the operator, about this start
	path           string             // of network.json
	keys           keyFiles
	CreatedInvites *rootkey.InviteLog // nil disables the record of created invites

	networkFile
}

// networkFile is the content of network.json.
type networkFile struct {
	Name string   `json:"name"`
	Root stmt.Key `json:"root"`
	stmt.Settings
	Bootstrap  []string   `json:"bootstrap,omitempty"`
	Publishers []stmt.Key `json:"base_publishers,omitempty"`
	Operators  []stmt.Key `json:"operators,omitempty"` // from the ticket
	// InviteSeed and Invite come from this node's ticket. They can admit others until they expire.
	InviteSeed []byte `json:"invite_seed,omitempty"`
	Invite     []byte `json:"invite,omitempty"`
	Admission  []byte `json:"member,omitempty"`
	// Awaits is true from joining with a ticket until a peer admits the node.
	Awaits bool `json:"awaits_admission,omitempty"`
	// Source is the web server that published the ticket.
	Source wellknown.Address `json:"ticket_from,omitempty"`
}

// Network returns the ID of the node's network.
func (m networkFile) Network() stmt.NetworkID { return m.NetworkID(m.Name, m.Root) }

// NodeKey returns the node's public key.
func (i *Identity) NodeKey() stmt.Key { return stmt.KeyOf(i.Key) }

// IsOpenNetwork reports whether the network has no root key.
func (i *Identity) IsOpenNetwork() bool { return i.Root.IsZero() }

// HasJoined reports whether the node came to a network that somebody else has founded.
func (i *Identity) HasJoined() bool {
	return len(i.Invite) > 0 || i.RootKey == nil && !i.IsOpenNetwork()
}

// Load reads the identity from the data directory, or creates it from the configuration.
func Load(c config.Config, now time.Time) (*Identity, error) {
	id := &Identity{bootstrapFlags: c.Bootstrap, CreatedInvites: &rootkey.InviteLog{Path: filepath.Join(c.Data, "invites.json")}}
	var err error
	if id.keys.password, err = FindPassword(c.PasswordFile); err != nil {
		return nil, err
	}
	if id.Key, _, err = id.keys.load(filepath.Join(c.Data, nodekeys.Node), true); err != nil {
		return nil, err
	}
	path := filepath.Join(c.Data, "network.json")
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		id.First = true
	case err != nil:
		return nil, fmt.Errorf("network: %w", err)
	default:
		if err = json.Unmarshal(b, &id.networkFile); err != nil {
			return nil, damagedFileProblem(path, err.Error())
		}
	}
	if address, ok := wellknown.ParseAddress(c.Join); ok {
		if c, err = id.fetchTicket(c, address); err != nil {
			return nil, err
		}
	}
	if id.First {
		err = id.chooseNetwork(c, now)
	} else {
		err = id.resumeNetwork(c, now)
	}
	if err != nil {
		return nil, err
	}
	id.Member, id.path = id.Admission, path
	return id, id.Save()
}

// Save stores a change of the fields from network.json.
func (i *Identity) Save() error { return i.save(i.path) }

// save writes network.json only if it has changed, so that a node can restart on a full disk.
func (m networkFile) save(path string) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("network: %w", err)
	}
	b = append(b, '\n')
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, b) {
		return nil
	}
	return whole.Write(path, b, 0o600)
}

// InviteKey returns the key of the invite that admitted this node, or zero if the root key did.
func (i *Identity) InviteKey() stmt.Key {
	m, err := stmt.CheckMember(i.Admission, i.Network(), i.Root)
	if err != nil {
		return stmt.Key{}
	}
	return m.Invite
}

// chooseNetwork selects a new node's network: the ticket's, an open one, or a new private one.
func (i *Identity) chooseNetwork(c config.Config, now time.Time) (err error) {
	switch {
	case c.Join != "":
		t, err := stmt.ParseTicket(c.Join)
		if err != nil {
			return InvalidTicketProblem(c, err)
		}
		if err := (networkFile{Settings: t.Settings}).checkSettings(c, "the ticket"); err != nil {
			return err
		}
		return i.joinWithTicket(c, t, now)
	case c.JoinFile != "":
		return api.Problemf(api.ExitUsage, "join-file: %s does not exist", c.JoinFile).
			WithHint("write a ticket to that file; to get one, run form net invite --role node on a node of the network")
	case c.Network != "":
		i.Name, i.Settings = c.Network, c.Settings()
		return nil
	}
	var fresh bool
	i.RootKey, fresh, err = i.keys.load(filepath.Join(c.Data, nodekeys.Root), true)
	if err != nil {
		return err
	}
	i.Fresh, i.Name, i.Root, i.Settings = fresh, rootkey.NetworkName, stmt.KeyOf(i.RootKey), c.Settings()
	i.Admission, err = stmt.SignMember(i.RootKey, i.Network(), stmt.MemberBody{Key: i.NodeKey(), Role: stmt.RoleNode}, nil, 0, 0)
	return err
}

func (i *Identity) joinWithTicket(c config.Config, t stmt.Ticket, now time.Time) error {
	i.Name, i.Root, i.Bootstrap, i.Publishers = t.Name, t.Root, t.Bootstrap, t.BasePublishers
	i.InviteSeed, i.Invite, i.Operators, i.Settings = t.InviteSeed, t.Invite, t.Operators, t.Settings
	if i.IsOpenNetwork() {
		return nil
	}
	var err error
	if i.Admission, err = t.Join(i.NodeKey(), stmt.RoleNode, now); err != nil {
		return joinProblem(c, err, i.HasPublicTicket())
	}
	i.Awaits = len(t.Bootstrap)+len(c.Bootstrap) > 0 // a network's first node has nobody to wait for
	return nil
}

// checkSettings returns an error if c asks for other settings than the existing network has.
func (m networkFile) checkSettings(c config.Config, who string) error {
	has := m.Full()
	for _, x := range []struct{ flag, has, asked string }{
		{"mesh-prefix", has.Prefix4.String(), c.MeshPrefix}, {"mesh-zone", has.Zone, c.MeshZone},
	} {
		if x.asked != "" && x.asked != x.has {
			return api.Problemf(api.ExitUsage, "--%s %s: %s has %s", x.flag, x.asked, who, x.has).
				WithHint("a network's prefix and zone are fixed when it is created: omit them, or create another network with another --data")
		}
	}
	return nil
}

// resumeNetwork checks that the stored network is the requested one, and applies a new ticket.
func (i *Identity) resumeNetwork(c config.Config, now time.Time) error {
	other := func(asked string) error {
		hint := "a node belongs to one network: use another --data for another network"
		if !i.IsOpenNetwork() && i.InviteKey().IsZero() {
			hint = "this node created its own network, because it first started without a ticket; a ticket replaces that network " +
				"only if it has no instance, no disk and no other node; to keep both networks, use another --data"
		}
		return api.Problemf(api.ExitUsage, "%s belongs to network %q (%s), not to %s", c.Data, i.Name, i.Network().Short(), asked).WithHint(hint)
	}
	if c.Join != "" {
		t, err := stmt.ParseTicket(c.Join)
		if err != nil {
			return InvalidTicketProblem(c, err)
		}
		if t.Network() != i.Network() {
			return other(fmt.Sprintf("the ticket's %q (%s)", t.Name, t.Network().Short()))
		}
		if err := i.applyNewTicket(c, t, now); err != nil {
			return err
		}
	}
	if err := i.checkSettings(c, fmt.Sprintf("network %q", i.Name)); err != nil {
		return err
	}
	if c.Network != "" && (c.Network != i.Name || !i.IsOpenNetwork()) {
		return other(fmt.Sprintf("the open network %q", c.Network))
	}
	key, _, err := i.keys.load(filepath.Join(c.Data, nodekeys.Root), false)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && stmt.KeyOf(key) == i.Root {
		i.RootKey = key
	}
	return err
}

// applyNewTicket applies a ticket to the node's own network. A valid invite replaces the node's
// admission, so that peers that have not met the node admit it with the new one. The node keeps its
// old admission if the invite has expired, or if the root key admitted it directly.
func (i *Identity) applyNewTicket(c config.Config, t stmt.Ticket, now time.Time) error {
	if i.Admission == nil {
		return i.joinWithTicket(c, t, now)
	}
	old := i.Admission
	m, err := stmt.CheckMember(old, i.Network(), i.Root)
	if err != nil {
		return fmt.Errorf("network: own admission: %w", err)
	}
	i.Bootstrap, i.Publishers = t.Bootstrap, t.BasePublishers
	if len(t.Operators) > 0 {
		i.Operators = t.Operators
	}
	if len(t.Invite) == 0 {
		return nil
	}
	i.InviteSeed, i.Invite = t.InviteSeed, t.Invite
	if m.Invite.IsZero() {
		return nil
	}
	if i.Admission, err = t.Join(i.NodeKey(), stmt.RoleNode, now); err != nil {
		i.Admission = old
	}
	return nil
}

// SignOperators returns the statement in which this node names the keys that may remove it from the
// network. It returns nil without operators, and in an open network.
func (i *Identity) SignOperators(operators []string) ([]byte, error) {
	if len(operators) == 0 || i.IsOpenNetwork() {
		return nil, nil
	}
	var keys []stmt.Key
	for _, word := range operators {
		k, err := stmt.ParseKey(word)
		if err != nil {
			return nil, api.Problemf(api.ExitUsage, "%v", err)
		}
		keys = append(keys, k)
	}
	if len(keys) > stmt.MaxOperators {
		return nil, api.Problemf(api.ExitUsage, "--operator: %d keys given; at most %d are allowed", len(keys), stmt.MaxOperators)
	}
	return stmt.SignOperators(i.Key, i.Network(), keys)
}

// VouchedPeers returns the peers that the ticket or --bootstrap names.
func (i *Identity) VouchedPeers() map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, addr := range slices.Concat(i.Bootstrap, i.bootstrapFlags) {
		info, err := peer.AddrInfoFromString(addr)
		if err != nil {
			continue // p2p reports addresses that it cannot dial
		}
		if key, err := stmt.KeyOfPeerID(string(info.ID)); err == nil {
			out[key] = true
		}
	}
	return out
}

// damagedFileProblem returns the Problem for an identity file that cannot be parsed.
func damagedFileProblem(path, why string) error {
	hint := "restore it from a backup"
	switch filepath.Base(path) {
	case "node.key":
		hint += "; or keep this folder for its disks, and join as a new node with an empty --data and a ticket"
	case "root.key":
		hint += "; or move it away, and the node runs without the root key"
	case "network.json":
		hint += "; or move it away, and start with a ticket of the same network: formd run --join TICKET"
	}
	return api.Problemf(api.ExitFailed, "%s is damaged: %s", path, why).WithHint(hint)
}
