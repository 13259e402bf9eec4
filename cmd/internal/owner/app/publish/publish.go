// Package publish publishes packs under names, and finds the pack of a name.
//
// [Withdraw] ends a publication, but cannot take back the copies that others have fetched.
package publish

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

const listPublished = "to list your published packs: {form pack publish}"

// Publication is a pack that the caller has published, as the connected node serves it.
type Publication struct {
	Pack string `json:"cid"`
	Name string `json:"name,omitempty"` // empty if neither that node nor the store has the pack
	// MembersOnly means that only the network's members may fetch the pack. It then has no URL.
	MembersOnly bool `json:"members_only"`
	// The other fields are empty if that node does not have the pack.
	IPFSRoot string `json:"ipfs_root,omitempty"`
	URL      string `json:"url,omitempty"` // also empty if the node's gateway is off
	Kept     bool   `json:"kept"`          // even if no instance uses it
	Packages bool   `json:"packages"`      // IPFSRoot also links to the kept packages
}

// Plan is a pack that is complete in the store, and that the caller may publish.
type Plan struct {
	Pack cid.Cid
	Root *rootnode.Root
	// Packages is the IPFS root with the kept packages, if they are to be published too.
	Packages    cid.Cid
	MembersOnly bool
}

// publisher is the caller's own key with its slots.
type publisher struct {
	key     ed25519.PrivateKey
	network stmt.NetworkID
	slots   []crdt.Publication
}

func loadPublisher(ctx context.Context, c *client.Client) (p publisher, err error) {
	if p.key, err = c.Key(); err != nil {
		return p, err
	}
	if me := stmt.KeyOf(p.key); cmp.Or(c.Config().ActsFor, me) != me {
		return p, usererr.Errorf(api.ExitNotAllowed, "a limited key cannot publish or withdraw a pack").Hint(client.UseOwnersKey)
	}
	if p.network, err = c.Network(ctx); err != nil {
		return p, err
	}
	p.slots, err = loadSlots(ctx, c)
	return p, err
}

// loadSlots returns the owner's publications and withdrawals whose signatures are valid, and notes the
// former for Store.Published.
func loadSlots(ctx context.Context, c *client.Client) ([]crdt.Publication, error) {
	owner, err := c.Owner()
	if err != nil {
		return nil, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().PublicationStatements(ctx, owner)
	if err != nil {
		return nil, err
	}
	slots, _ := client.ViewOf(network, stmt.Key{}, raws).PublicationsBy(owner)
	if c.PackStore() != nil {
		if err := notePublished(c.PackStore(), network, owner, slots); err != nil {
			progress.Warn(ctx, client.KindPublish, "{form pack ls} cannot show which packs are published: %v", err)
		}
	}
	return slots, nil
}

// slotFor returns the last statement for the slot that has a pack, or else for the first free one.
func (p publisher) slotFor(pack cid.Cid) (crdt.Publication, error) {
	if at := slices.IndexFunc(p.slots, func(s crdt.Publication) bool { return s.Pack == pack.String() }); at >= 0 {
		return p.slots[at], nil
	}
	for at, s := range p.slots {
		if s.Slot != at {
			return crdt.Publication{Slot: at}, nil
		} else if s.Pack == "" {
			return s, nil
		}
	}
	if len(p.slots) < crdt.MaxPublications {
		return crdt.Publication{Slot: len(p.slots)}, nil
	}
	return crdt.Publication{}, usererr.Errorf(api.ExitFailed, "you have published %d packs, which is the limit", len(p.slots)).
		Hint("to list them: {form pack publish}").Hint("to withdraw one: {form pack publish %s --undo}", p.slots[0].Pack)
}

func submitPublications(ctx context.Context, c *client.Client, p publisher, list ...crdt.Publication) error {
	var raws [][]byte
	for _, s := range list {
		raw, err := crdt.SignPublication(p.key, p.network, s)
		if err != nil {
			return err
		}
		raws = append(raws, raw)
	}
	_, err := c.API().Submit(ctx, raws)
	return err
}

// Request says what to publish.
type Request struct {
	Pack        cid.Cid
	Packages    bool // also those of its INSTALL steps, which the store must have
	History     bool // its layers may contain files that a later step or commit has deleted
	MembersOnly bool // only the members of the network may fetch it
}

// NewPlan fetches a pack if the store lacks it, and warns about credentials in it. It changes nothing
// in the swarm.
func NewPlan(ctx context.Context, c *client.Client, r Request) (Plan, error) {
	pack, withPackages := r.Pack, r.Packages
	out := Plan{Pack: pack, MembersOnly: r.MembersOnly}
	p, err := loadPublisher(ctx, c)
	if err == nil {
		_, err = p.slotFor(pack)
	}
	if err != nil {
		return out, err
	}
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		if out.Root, err = packs.Ensure(ctx, c, s, pack); err != nil {
			if _, notBase := s.Base(ctx, pack); notBase == nil {
				return usererr.Errorf(api.ExitUsage, "%s is a base, and not a pack", pack).
					Hint("a base is published with each pack that uses it; to list the packs: {form pack ls}")
			}
			return err
		}
		if out.Root.Parent != nil && !r.History {
			return usererr.Errorf(api.ExitUsage,
				"the pack is a commit, so it also contains the files of every earlier commit, even those that were deleted or changed since; nothing was published").
				Hint("to publish all of that, add --with-history").Hint("or build a pack from a Formfile")
		}
		if !r.History {
			if err := refuseDeletedFiles(ctx, s, out.Root); err != nil {
				return err
			}
		}
		if withPackages && !hasInstalls(out.Root) {
			progress.Note(ctx, client.KindPublish, "the pack records no INSTALL, so it has no packages to publish")
		} else if withPackages {
			if out.Packages, err = s.IPFSRoot(pack, store.WithPackages()); err != nil {
				return packer.ExplainMissingPackages(err)
			}
		}
		return warnPublicCredentials(ctx, s, out.Root)
	})
	return out, err
}

func hasInstalls(pack *rootnode.Root) bool {
	return pack.Source != nil && len(pack.Source.Installs) > 0
}

// Apply sends a pack to the connected node, and signs that nodes may give it to anybody. If the pack is
// published already, Apply only sends it, and adds the plan's packages.
func Apply(ctx context.Context, c *client.Client, planned Plan) (Publication, error) {
	p, err := loadPublisher(ctx, c)
	if err != nil {
		return Publication{}, err
	}
	slot, err := p.slotFor(planned.Pack)
	if err != nil {
		return Publication{}, err
	}
	err = c.WithStore(ctx, func(s *store.Store) error {
		block, err := s.Blocks().Get(ctx, planned.Pack)
		if err != nil {
			return fmt.Errorf("read pack %s: %w", planned.Pack, err)
		}
		if err := packs.PushToEntry(ctx, c, planned.Pack, "pack"); err != nil {
			return explainRefusedPack(ctx, c, stmt.KeyOf(p.key), err)
		}
		packages, proof := slot.Packages, packproof.Compute(stmt.KeyOf(p.key), block.RawData())
		if planned.MembersOnly {
			packages, proof = "", packproof.ForMembers(stmt.KeyOf(p.key), block.RawData())
		}
		if planned.Packages.Defined() {
			if packages, err = pushPackages(ctx, c, s, planned.Pack); err != nil {
				return err
			}
		}
		if slot.Proof == proof && slot.Packages == packages {
			return nil
		}
		slot.Packages = packages
		slot.Pack, slot.Proof, slot.Seq = planned.Pack.String(), proof, slot.Seq+1
		return submitPublications(ctx, c, p, slot)
	})
	if err != nil {
		return Publication{}, err
	}
	list, err := List(ctx, c)
	at := slices.IndexFunc(list, func(o Publication) bool { return o.Pack == slot.Pack })
	if err != nil || at < 0 {
		return Publication{}, cmp.Or[error](err, usererr.Errorf(api.ExitFailed, "another publication with your key came first").Hint("run the command again"))
	}
	if planned.MembersOnly {
		return list[at], nil
	}
	warnLimitedService(ctx, list[at])
	switch {
	case list[at].Packages || !hasInstalls(planned.Root):
	case planned.Packages.Defined():
		progress.Warn(ctx, client.KindPublish,
			"the connected node does not serve the packages, so nobody can rebuild the pack from it; it may have no more room for them\n"+
				"hint: repeat the command, or try another node with --peer")
	case slot.Packages != "":
		progress.Note(ctx, client.KindPublish, "the connected node lacks the published packages\nhint: to send them: {form pack publish %s --packages}", planned.Pack)
	default:
		progress.Note(ctx, client.KindPublish,
			"the packages of INSTALL are not published, because they may come from a private archive; others need them to rebuild the pack\n"+
				"hint: to publish them too: {form pack publish %s --packages}", planned.Pack)
	}
	return list[at], nil
}

// explainRefusedPack names another node if err says that the connected one does not take the owner's pack.
func explainRefusedPack(ctx context.Context, c *client.Client, owner stmt.Key, err error) error {
	if api.ExitCode(err) != api.ExitNotAllowed {
		return err
	}
	_, entry, entryErr := c.EntryPeer(ctx)
	nodes, nodesErr := c.API().Nodes(ctx)
	members, membersErr := c.API().Members(ctx)
	if cmp.Or(entryErr, nodesErr, membersErr) != nil {
		return err
	}
	e := usererr.Errorf(api.ExitNotAllowed, "node %s refuses the pack, so nothing was published: %w", c.NodeName(ctx, client.PeerKey(entry)), err)
	isPublic := slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == owner && m.Budget > 0 })
	for _, key := range hosting.AcceptingNodes(nodes, appspec.Spec{Owner: owner, OwnerIsPublic: isPublic}, client.PeerKey(entry)) {
		if n := nodes[slices.IndexFunc(nodes, func(n api.Node) bool { return n.Key == key })]; len(n.Addrs) > 0 && n.Live != "dead" {
			return e.Hint("node %s accepts your packs; to publish there, repeat the command with --peer %s", c.NodeName(ctx, key), n.Addrs[0])
		}
	}
	return e.Hint("no other node accepts your packs; ask an operator to accept you, or start a node of your own and name it with --peer")
}

// pushPackages makes the entry node fetch the kept packages of a pack, and returns their IPFS root.
func pushPackages(ctx context.Context, c *client.Client, s *store.Store, pack cid.Cid) (string, error) {
	root, err := s.OfferPackages(pack)
	if err != nil {
		return "", packer.ExplainMissingPackages(err)
	}
	self, _, err := c.EntryPeer(ctx)
	if err != nil {
		return "", err
	}
	peer, err := c.OwnerAPI(ctx)
	if err != nil {
		return "", err
	}
	task := progress.Start(ctx, client.KindSend, "sending the packages")
	defer task.Done()
	request := api.FetchRequest{From: []string{self.ID().String()}, Packages: root.String()}
	return root.String(), peer.FetchPack(ctx, pack.String(), request, func(p api.FetchProgress) { task.Progress(p.Bytes, p.Total) })
}

func warnLimitedService(ctx context.Context, p Publication) {
	const elsewhere = "\nhint: to give the pack to another node too, repeat the command with --peer"
	switch {
	case p.IPFSRoot == "":
		progress.Warn(ctx, client.KindPublish, "the pack is published, but the connected node does not serve it"+elsewhere)
	case p.URL == "":
		progress.Warn(ctx, client.KindPublish, "the pack is published, but the connected node's gateway is off"+elsewhere)
	case !p.Kept:
		progress.Warn(ctx, client.KindPublish,
			"the connected node has no more room for the published packs of public members, so it keeps this one only while an instance uses it"+elsewhere)
	case strings.HasPrefix(p.URL, "http://127.") || strings.HasPrefix(p.URL, "http://[::1]"):
		progress.Note(ctx, client.KindPublish,
			"this URL works only on the node's own host\nhint: its operator can open the gateway to others: formd run --gateway 0.0.0.0:3003")
	}
}

// Withdraw withdraws the caller's publication of a pack.
func Withdraw(ctx context.Context, c *client.Client, pack cid.Cid) error {
	p, err := loadPublisher(ctx, c)
	if err != nil {
		return err
	}
	var withdrawals []crdt.Publication
	for _, s := range p.slots { // two machines may have chosen different slots
		if s.Pack == pack.String() {
			withdrawals = append(withdrawals, crdt.Publication{Slot: s.Slot, Seq: s.Seq + 1})
		}
	}
	if len(withdrawals) == 0 {
		return usererr.Errorf(api.ExitNotFound, "you have not published %s", pack).Hint(listPublished)
	}
	if err := submitPublications(ctx, c, p, withdrawals...); err != nil {
		return err
	}
	if _, err := loadSlots(ctx, c); err != nil {
		return err
	}
	stored, err := c.API().Pack(ctx, pack.String())
	if stored.IPFSRoot != "" {
		progress.Warn(ctx, client.KindPublish, "nodes still serve the pack, because another owner has published it too")
	}
	if code := api.ExitCode(err); code == api.ExitNotFound || code == api.ExitNotAllowed {
		return nil
	}
	return err
}

// List lists the packs that the caller's owner has published.
func List(ctx context.Context, c *client.Client) ([]Publication, error) {
	slots, err := loadSlots(ctx, c)
	if err != nil {
		return nil, err
	}
	self, err := c.API().Node(ctx)
	stored, listErr := c.API().Packs(ctx)
	if err := errors.Join(err, listErr); err != nil {
		return nil, err
	}
	out := []Publication{}
	for _, s := range slots {
		if s.Pack == "" || slices.ContainsFunc(out, func(o Publication) bool { return o.Pack == s.Pack }) {
			continue
		}
		p := Publication{Pack: s.Pack, MembersOnly: packproof.IsForMembers(s.Proof)}
		if at := slices.IndexFunc(stored, func(o api.Pack) bool { return o.CID == s.Pack && o.IPFSRoot != "" }); at >= 0 {
			p.Name, p.IPFSRoot, p.Kept = stored[at].Name, stored[at].IPFSRoot, stored[at].Kept
			if p.Packages = slices.Contains(stored[at].PackageRoots, s.Packages); p.Packages {
				p.IPFSRoot = s.Packages
			}
			p.URL = gatewayURL(self, p.IPFSRoot)
		}
		out = append(out, p)
	}
	return out, addLocalNames(ctx, c, out)
}

// gatewayURL returns "" if the node's gateway is off. For a gateway on all addresses, it uses the node's best one.
func gatewayURL(self api.Self, root string) string {
	host, port, err := net.SplitHostPort(self.Gateway)
	if err != nil {
		return ""
	}
	if net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
		if at := slices.IndexFunc(self.Node.Addrs, func(a string) bool { return strings.HasPrefix(a, "/ip") && !strings.Contains(a, "/p2p-circuit") }); at >= 0 {
			_, rest, _ := strings.Cut(self.Node.Addrs[at][1:], "/")
			host, _, _ = strings.Cut(rest, "/")
		}
	}
	return "http://" + net.JoinHostPort(host, port) + "/ipfs/" + root
}
