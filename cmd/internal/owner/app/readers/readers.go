// Package readers lists who can read an instance's memory, data and secrets.
//
// It changes nothing. A node's unsigned report can add a reader, but cannot hide one that a signed statement shows.
package readers

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The kinds of a Reader.
const (
	ReaderOwner    = "owner"
	ReaderKey      = "key"      // a limited key of the owner
	ReaderDelegate = "delegate" // another key that may change the instance
	ReaderSSHKey   = "ssh-key"  // may log in
	ReaderNode     = "node"     // and so its operator
	ReaderVoucher  = "voucher"  // can make further nodes hosts
	ReaderAnyNode  = "any-node"
	ReaderBackups  = "backups" // the place of the scheduled backups
	ReaderMembers  = "members" // of the network
	ReaderAnybody  = "anybody" // also outside the network
)

// The parts of an instance that a Reader can read.
const (
	PartMemory   = "memory"
	PartDisk     = "disk" // with the volumes and the checkpoints
	PartSecrets  = "secrets"
	PartShell    = "shell"
	PartTraffic  = "traffic"
	PartLogs     = "logs"
	PartFiles    = "files"    // of the pack
	PartSettings = "settings" // the spec, without its sealed values
)

var allParts = []string{PartMemory, PartDisk, PartSecrets, PartShell, PartTraffic, PartLogs, PartFiles, PartSettings}

// Reader is a party that can read an instance, or can arrange to.
type Reader struct {
	Kind string   `json:"kind"`
	Key  stmt.Key `json:"key,omitzero"`
	Name string   `json:"name,omitempty"`
	Why  string   `json:"why"`
	// Secrets is false for a party that gets only the logs, the pack or the public traffic.
	Secrets bool `json:"secrets"`
	// Reads are the parts that the party can read now, or may have kept. MayGet are the further parts that it
	// can get without the owner's consent. Neither is nil.
	Reads  []string `json:"reads"`
	MayGet []string `json:"may_get"`
	// Operators are the keys that the root key or the node itself has signed as the node's operators.
	Operators []stmt.Key `json:"operators,omitempty"`
	// Reported is true if a part of Why has no signed statement, and is only what a node reports.
	Reported bool `json:"reported,omitempty"`
	isFormer bool // of the data, it reads only what it may have kept
}

// reading returns r with further parts that it reads now, and that it may get.
func (r Reader) reading(now, later []string) Reader {
	now, later = slices.Concat(r.Reads, now), slices.Concat(r.MayGet, later)
	r.Reads, r.MayGet = []string{}, []string{}
	for _, part := range allParts {
		if slices.Contains(now, part) {
			r.Reads = append(r.Reads, part)
		} else if slices.Contains(later, part) {
			r.MayGet = append(r.MayGet, part)
		}
	}
	r.Secrets = slices.Contains(now, PartSecrets) || slices.Contains(later, PartSecrets)
	return r
}

// only returns r with no other parts than these.
func (r Reader) only(now, later []string) Reader {
	r.Reads, r.MayGet = nil, nil
	return r.reading(now, later)
}

// Audience has every party that can read an instance.
type Audience struct {
	Summary string   `json:"summary"` // says in plain words who can read the data
	Readers []Reader `json:"readers"`
	IsOwner bool     `json:"is_owner"` // the caller has the owner's own key
	// AskedNodes is true if the caller may read the instance, and has asked the nodes for their Disks. Silent nodes may have more.
	AskedNodes bool              `json:"asked_nodes"`
	Silent     []stmt.Key        `json:"silent,omitempty"`
	Disks      []client.NodeDisk `json:"-"`
	// Gap is the Summary's last sentence if former hosts may be missing, and is otherwise empty.
	Gap string `json:"-"`
}

// FindAudience lists every party that can read an instance. The owner's keys, the hosts, the vouches, the replicas,
// the copies and the recipients of secrets come from verified statements, so the connected node can withhold
// a statement, but cannot deny one that it has passed on. Its own word only ever adds a reader, which is then
// marked as Reported. For the owner, Audience asks the nodes for their disks, which reveal former hosts.
func FindAudience(ctx context.Context, c *client.Client, i api.Instance) (a Audience, err error) {
	if c.RequireOwner(i) == nil {
		limited, err := c.HasLimitedKey()
		if err != nil {
			return a, err
		}
		if err = c.RequireReader(ctx, cmp.Or(i.RunsIn, i.Name)); err != nil && client.ExitCode(err) != api.ExitNotAllowed {
			return a, err
		}
		a.IsOwner, a.AskedNodes = !limited, err == nil
	}
	if a.AskedNodes {
		survey, err := c.SurveyDisks(ctx, i, true, client.BriefSurveyTimeout)
		if err != nil {
			return a, err
		}
		a.Disks, a.Silent = survey.Disks, survey.Silent
	}
	v, err := c.OwnerView(ctx, i.Owner)
	if err != nil {
		return a, err
	}
	spec, exists := v.Instance(i.ID)
	if !exists {
		return a, client.ExplainSignError("read "+i.Name, i.Name, crdt.ErrNotFound)
	}
	facts, err := loadNodeFacts(ctx, c, v, spec, i)
	if err != nil {
		return a, err
	}
	facts.disks = a.Disks
	if a.Readers, err = listReadersFrom(ctx, c, v, spec, facts, spec.Grant != nil && c.RefuseLocked(ctx, i.ID) != nil); err != nil {
		return a, err
	}
	if spec.Grant == nil || spec.Grant.Simulated { // otherwise no former host has had the data
		isWhole, err := c.RemembersAllHosts(ctx, i.ID, facts.former)
		if err != nil {
			return a, err
		}
		if !isWhole {
			a.Gap = "Nodes that had it earlier may be missing, because the connected node does not tell its whole past."
		}
	}
	a.Summary = summarizeReaders(a, spec)
	return a, nil
}

// ListForSpec lists the readers that an instance has with this spec. v has the owner's statements.
func ListForSpec(
	ctx context.Context, c *client.Client, v *crdt.View, spec appspec.Spec, i api.Instance, disks []client.NodeDisk, isLocked bool,
) ([]Reader, error) {
	facts, err := loadNodeFacts(ctx, c, v, spec, i)
	if err != nil {
		return nil, err
	}
	facts.disks = disks
	return listReadersFrom(ctx, c, v, spec, facts, isLocked)
}

func listReadersFrom(ctx context.Context, c *client.Client, v *crdt.View, spec appspec.Spec, facts nodeFacts, isLocked bool) ([]Reader, error) {
	nodes := facts.listReaders()
	for n := range nodes {
		nodes[n].Name = c.NodeName(ctx, nodes[n].Key)
	}
	public, err := publicReaders(ctx, c, spec)
	if err != nil {
		return nil, err
	}
	owner := Reader{Kind: ReaderOwner, Key: spec.Owner, Why: "owns it"}.reading(allParts, nil)
	out := limitReaders(slices.Concat([]Reader{owner}, ListKeys(v.Devices(spec.Owner), spec), nodes, futureHosts(facts.hosts, facts.signed.Root())),
		spec, isLocked)
	return slices.Concat(out, backupReaders(spec), public), nil
}

func backupReaders(spec appspec.Spec) []Reader {
	if spec.Backups == (appspec.Backups{}) {
		return nil
	}
	return []Reader{Reader{Kind: ReaderBackups, Why: "stores its backups, which only the owner's key decrypts; sees their sizes and times"}.reading(nil, nil)}
}

// publicReaders lists what all members can read, and what the owner has opened to the world.
func publicReaders(ctx context.Context, c *client.Client, spec appspec.Spec) (out []Reader, err error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	members := Reader{
		Kind: ReaderMembers, Why: "every member can read its settings and its status, without the values of variables and the app's output",
	}.reading([]string{PartSettings}, nil)
	if plain := appinfo.ListPlainVariables(spec.Env); len(plain) > 0 {
		members.Why += ", and the unsealed values of " + strings.Join(plain, ", ")
	}
	if self.Network.Public || self.Network.Open {
		members.Why += "; anybody can join this network"
	}
	out = append(out, members)
	if spec.PublicChain {
		out = append(out, Reader{Kind: ReaderAnybody, Why: "can read its settings, because its site serves its chain"}.reading([]string{PartSettings}, nil))
	}
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().PublicationStatements(ctx, spec.Owner)
	slots, _ := client.ViewOf(network, stmt.Key{}, raws).PublicationsBy(spec.Owner)
	for _, p := range slots {
		switch {
		case p.Pack == "" || p.Pack != spec.Pack && p.Pack != spec.Fallback.Pack:
		case packproof.IsForMembers(p.Proof):
			out[0].Why += "; it can download its pack, which is published for members"
			out[0] = out[0].reading([]string{PartFiles}, nil)
		default:
			return append(out, Reader{Kind: ReaderAnybody, Why: "can download its pack, which is published"}.reading([]string{PartFiles}, nil)), err
		}
	}
	return out, err
}

// ListKeys returns the devices and other keys that can read an instance.
func ListKeys(devices []crdt.Device, s appspec.Spec) (out []Reader) {
	forReading := []string{PartLogs, PartFiles, PartSettings}
	for _, d := range devices {
		r := Reader{Kind: ReaderKey, Key: d.Key, Name: d.Name}
		now, later := allParts, []string(nil)
		switch {
		case d.Node:
			continue
		case d.MayUseVolumes():
			r.Why = "may deploy it, run commands in it, and read its volumes"
		case d.MayRunCommands(s.Name):
			r.Why = "may run commands in it"
		case slices.Contains(s.Delegates, d.Key):
			r.Why, now, later = "may deploy it", forReading, allParts
		case d.MayReachPorts(s.Name):
			r.Why, now = "may read its logs and its pack, and connect to its ports", forReading
		case d.MayRead(s.Name):
			r.Why, now = "may read its logs and its pack", forReading
		default:
			continue
		}
		out = append(out, r.reading(now, later))
	}
	for _, key := range s.Delegates {
		if !slices.ContainsFunc(out, func(r Reader) bool { return r.Key == key }) {
			out = append(out, Reader{Kind: ReaderDelegate, Key: key, Why: "may change its code and its SSH keys"}.reading([]string{PartSettings}, allParts))
		}
	}
	for _, line := range s.SSHKeys {
		if key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line)); err == nil {
			r := Reader{Kind: ReaderSSHKey, Name: ssh.FingerprintSHA256(key), Why: "may log in, from the owner's mesh"}
			if ofOwner, err := ssh.NewPublicKey(ed25519.PublicKey(s.Owner[:])); err == nil && ssh.FingerprintSHA256(ofOwner) == r.Name {
				r.Key, r.Why = s.Owner, r.Why+"; it is the owner's own key"
			}
			out = append(out, r.reading(allParts, nil))
		}
	}
	return out
}
