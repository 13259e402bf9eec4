package client

import (
	"context"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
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
)

// Reader is a party that can read an instance, or can arrange to.
type Reader struct {
	Kind string   `json:"kind"`
	Key  stmt.Key `json:"key,omitzero"`
	Name string   `json:"name,omitempty"`
	Why  string   `json:"why"`
	// Secrets is false for a key that gets only the logs and the pack.
	Secrets bool `json:"secrets"`
}

// Readers lists every party that can read an instance. The owner's keys, the hosts and the vouches
// come from verified statements.
func (c *Client) Readers(ctx context.Context, i api.Instance) ([]Reader, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().OwnerStatements(ctx, i.Owner)
	if err != nil {
		return nil, err
	}
	v := ViewOf(network, stmt.Key{}, raws)
	spec, exists := v.Instance(i.ID)
	if !exists {
		return nil, ExplainSignError("read "+i.Name, i.Name, crdt.ErrNotFound)
	}
	hosts, err := c.listHosts(ctx, spec)
	if err != nil {
		return nil, err
	}
	out := append([]Reader{{Kind: ReaderOwner, Key: i.Owner, Why: "owns it", Secrets: true}}, keyReaders(v.Devices(i.Owner), spec)...)
	for _, n := range hosts.nodes {
		if why := whyNodeReads(hosts, n, i, v.Secrets(i.ID)); why != "" {
			out = append(out, Reader{ReaderNode, n.Key, c.NodeName(ctx, n.Key), why, true})
		}
	}
	for _, vouches := range hosts.spec.Vouches {
		if vouches.By != i.Owner {
			out = append(out, Reader{Kind: ReaderVoucher, Key: vouches.By, Why: "can make any node a host, by vouching for it", Secrets: true})
		}
	}
	if len(spec.Operators) == 0 {
		willing := slices.DeleteFunc(hosts.nodes, func(n api.Node) bool { return !plan.Welcomes(n.Labels, &spec) })
		why := "it names no hosts, so every node that joins may run it; " + phrase.Count(len(willing), "node") + " would now"
		out = append(out, Reader{Kind: ReaderAnyNode, Why: why, Secrets: true})
	}
	return out, nil
}

func keyReaders(devices []crdt.Device, s crdt.Spec) (out []Reader) {
	for _, d := range devices {
		r := Reader{Kind: ReaderKey, Key: d.Key, Name: d.Name, Secrets: true}
		switch {
		case d.Node:
			continue
		case d.MayUseVolumes():
			r.Why = "may do all that the owner may"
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

// whyNodeReads is "" for a node that has nothing of an instance, and is not named as a host.
func whyNodeReads(hosts hostList, n api.Node, i api.Instance, secrets []crdt.Secret) string {
	var has []string
	add := func(is bool, text string) {
		if is {
			has = append(has, text)
		}
	}
	runs := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == n.Key })
	add(runs, "runs a replica")
	add(!runs && slices.Contains(presentHosts(i), n.Key), "keeps a copy")
	add(slices.ContainsFunc(secrets, func(s crdt.Secret) bool { return slices.Contains(s.To, n.Key) }), "has its secrets")
	add(!runs && slices.Contains(n.Holds, i.Pack), "has its pack")
	add(slices.Contains(hosts.spec.Leaving, n.Key), "is leaving")
	add(len(has) == 0 && hosts.spec.Names(n.Key, n.Operator), "is a host, and has nothing yet")
	return strings.Join(has, ", ")
}
