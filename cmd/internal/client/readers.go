package client

import (
	"context"
	"maps"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
)

// The kinds of a Reader.
const (
	ReaderOwner   = "owner"
	ReaderKey     = "key"     // a limited key of the owner
	ReaderSSHKey  = "ssh-key" // may log in
	ReaderNode    = "node"    // and so its operator
	ReaderVoucher = "voucher" // can make further nodes hosts
	ReaderAnyNode = "any-node"
	ReaderAnybody = "anybody" // also outside the network
)

// Reader is a party that can read an instance, or can arrange to.
type Reader struct {
	Kind string   `json:"kind"`
	Key  stmt.Key `json:"key,omitzero"`
	Name string   `json:"name,omitempty"`
	Why  string   `json:"why"`
	// Secrets is false for a party that gets only the logs, the pack or the public traffic.
	Secrets bool `json:"secrets"`
}

// Readers lists every party that can read an instance. The owner's keys, the hosts and the vouches
// come from verified statements. For the owner, it asks the nodes for their disks, which reveal former
// hosts.
func (c *Client) Readers(ctx context.Context, i api.Instance) ([]Reader, error) {
	readers, _, err := c.ReadersAndDisks(ctx, i)
	return readers, err
}

// ReadersAndDisks is Readers, with the disks that it has found. Only the owner gets any.
func (c *Client) ReadersAndDisks(ctx context.Context, i api.Instance) (readers []Reader, disks []NodeDisk, err error) {
	if c.RequireOwner(i) == nil {
		survey, err := c.SurveyDisks(ctx, i, true, BriefSurveyTimeout)
		if err != nil {
			return nil, nil, err
		}
		disks = survey.Disks
	}
	readers, err = c.listReaders(ctx, i, disks)
	return readers, disks, err
}

func (c *Client) listReaders(ctx context.Context, i api.Instance, disks []NodeDisk) ([]Reader, error) {
	v, err := c.ownerView(ctx, i.Owner)
	if err != nil {
		return nil, err
	}
	spec, exists := v.Instance(i.ID)
	if !exists {
		return nil, ExplainSignError("read "+i.Name, i.Name, crdt.ErrNotFound)
	}
	return c.listReadersOf(ctx, v, spec, i, disks, spec.Grant != nil && c.RefuseLocked(ctx, i.ID) != nil)
}

// listReadersOf lists the readers that an instance has with this spec. v has the owner's statements.
func (c *Client) listReadersOf(ctx context.Context, v *crdt.View, spec crdt.Spec, i api.Instance, disks []NodeDisk, isLocked bool) ([]Reader, error) {
	hosts, err := c.listHosts(ctx, spec)
	if err != nil {
		return nil, err
	}
	out := append([]Reader{{Kind: ReaderOwner, Key: i.Owner, Why: "owns it", Secrets: true}}, keyReaders(v.Devices(i.Owner), spec)...)
	for _, n := range hosts.nodes {
		if why, secrets := whyNodeReads(hosts, n, i, v.Secrets(i.ID), disks); why != "" {
			out = append(out, Reader{ReaderNode, n.Key, c.NodeName(ctx, n.Key), why, secrets})
		}
	}
	for _, vouches := range hosts.spec.Vouches {
		if vouches.By != i.Owner {
			out = append(out, Reader{Kind: ReaderVoucher, Key: vouches.By, Why: "can make any node a host, by vouching for it", Secrets: true})
		}
	}
	if len(spec.Operators) == 0 {
		willing := slices.DeleteFunc(hosts.nodes, func(n api.Node) bool { return !plan.Welcomes(n.Labels, &hosts.spec) })
		why := "it names no hosts, so every node that joins may run it; " + phrase.Count(len(willing), "node") + " would now"
		out = append(out, Reader{Kind: ReaderAnyNode, Why: why, Secrets: true})
	}
	public, err := c.publicReaders(ctx, spec)
	return append(limitReaders(out, spec, isLocked), public...), err
}

// publicReaders lists what the owner has opened to the world.
func (c *Client) publicReaders(ctx context.Context, spec crdt.Spec) (out []Reader, err error) {
	if spec.PublicChain {
		out = append(out, Reader{Kind: ReaderAnybody, Why: "can read its settings and its variables, because its site serves its chain"})
	}
	if has, err := c.API().Supports(ctx, plan.FeaturePublish); err != nil || !has {
		return out, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().PublicationStatements(ctx, spec.Owner)
	slots, _ := ViewOf(network, stmt.Key{}, raws).PublicationsBy(spec.Owner)
	if slices.ContainsFunc(slots, func(p crdt.Publication) bool { return p.Pack != "" && p.Pack == spec.Pack }) {
		out = append(out, Reader{Kind: ReaderAnybody, Why: "can download its pack, which is published"})
	}
	return out, err
}

// warnPublicVariables names the variables that a change shows to the world.
func warnPublicVariables(ctx context.Context, before, after crdt.Spec) {
	changed := slices.DeleteFunc(slices.Sorted(maps.Keys(after.Env)), func(k string) bool { return before.Env[k] == after.Env[k] })
	if after.PublicChain && len(changed) > 0 {
		progress.Warn(ctx, KindPublish, "the site of %s serves its chain, so anybody can read the value of %s\nhint: keep private values in secrets: form secret set %[1]s NAME --env", after.Name, strings.Join(changed, ", "))
	}
}

func keyReaders(devices []crdt.Device, s crdt.Spec) (out []Reader) {
	for _, d := range devices {
		r := Reader{Kind: ReaderKey, Key: d.Key, Name: d.Name, Secrets: true}
		switch {
		case d.Node:
			continue
		case d.MayUseVolumes():
			r.Why = "may deploy it, run commands in it, and read its volumes"
		case d.MayRunCommands(s.Name):
			r.Why = "may run commands in it"
		case slices.Contains(s.Delegates, d.Key):
			r.Why = "may deploy it"
		case d.MayReachPorts(s.Name):
			r.Why, r.Secrets = "may read its logs and its pack, and connect to its ports", false
		case d.MayRead(s.Name):
			r.Why, r.Secrets = "may read its logs and its pack", false
		default:
			continue
		}
		out = append(out, r)
	}
	for _, line := range s.SSHKeys {
		if key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line)); err == nil {
			out = append(out, Reader{Kind: ReaderSSHKey, Name: ssh.FingerprintSHA256(key), Why: "may log in, from the owner's mesh", Secrets: true})
		}
	}
	return out
}

// seesTraffic is what an ingress reads of an ordinary instance; see limitReaders.
const seesTraffic = "and sees the public traffic that it serves"

// whyNodeReads is "" for a node that sees nothing of an instance, and is not named as a host. readsSecrets
// is true if the node has the secrets, may get them, or has had them.
func whyNodeReads(hosts hostList, n api.Node, i api.Instance, secrets []crdt.Secret, disks []NodeDisk) (why string, readsSecrets bool) {
	var has []string
	add := func(is bool, text string) {
		if is {
			has = append(has, text)
		}
	}
	runs := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == n.Key })
	isPresent, hasPack := slices.Contains(presentHosts(i), n.Key), slices.Contains(n.Holds, i.Pack)
	hasSecrets := slices.ContainsFunc(secrets, func(s crdt.Secret) bool { return slices.Contains(SecretNodes(i, s.To), n.Key) })
	add(runs, "runs a replica")
	add(!runs && isPresent, "keeps a copy")
	add(!isPresent && slices.ContainsFunc(disks, func(d NodeDisk) bool { return d.Node == n.Key }), "is a former host that still stores disks or volumes")
	add(hasSecrets, "has its secrets")
	add(slices.Contains(hosts.spec.Leaving, n.Key), "is leaving")
	readsSecrets = len(has) > 0 || hosts.spec.Names(n.Key, n.Operator) || hasPack && hosts.allows(n)
	add(!runs && hasPack, "has its pack")
	add(len(has) == 0 && readsSecrets, "is a host, and has nothing yet")
	add(len(secrets) > 0 && !hasSecrets && (isPresent || hasPack && hosts.allows(n)), "can get its secrets")
	_, isIngress := n.Labels[config.IngressLabel]
	add(isIngress && len(policy.IngressPorts(&hosts.spec)) > 0 && plan.ServesSite(n.Labels, &hosts.spec), "is an ingress, "+seesTraffic)
	return strings.Join(has, ", "), readsSecrets
}

// SecretNodes returns the nodes that have a secret which is encrypted to some nodes. Those pass it on to
// the other nodes that run a replica or keep a copy, unless a replica reports that this has failed.
func SecretNodes(i api.Instance, encryptedTo []stmt.Key) []stmt.Key {
	if len(encryptedTo) == 0 || i.HasCode(codes.AwaitsSecrets) {
		return encryptedTo
	}
	return slices.Compact(slices.SortedFunc(slices.Values(slices.Concat(encryptedTo, presentHosts(i))), stmt.Key.Compare))
}
