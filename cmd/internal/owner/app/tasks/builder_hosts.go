package tasks

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// Arch returns the architecture of a site's instance, or else of its hosts or of all nodes. If they differ, amd64
// wins. It returns "" if none of them runs VMs.
func (bs Builders) Arch(ctx context.Context, site packer.Site) (arch string, err error) {
	c := bs.Client
	if site.Instance != "" {
		owner, err := c.Owner()
		if err != nil {
			return "", err
		}
		instances, err := c.API().Instances(ctx, &owner)
		if err != nil {
			return "", err
		}
		for _, i := range instances {
			if arch := appinfo.BoundArch(i); i.Name == site.Instance && arch != "" {
				return arch, nil
			}
		}
	}
	if len(site.Hosts) == 0 {
		site.Hosts = c.Config().Hosts
	}
	hosts, err := hosting.Resolve(ctx, c, site.Hosts, nil, nil)
	if err != nil {
		return "", err
	}
	l, err := hosting.Load(ctx, c, appspec.Spec{Operators: hosts.Keys})
	if err != nil {
		return "", err
	}
	for _, n := range l.Allowed() {
		if own := place.ArchOf(n.Labels); n.CPUs > 0 && (arch == "" || own == place.DefaultArch) {
			arch = own
		}
	}
	return arch, nil
}

// listBuildHosts returns the nodes that the owner trusts with a site's source. instance is the one that
// will run the pack, and may be zero.
func listBuildHosts(ctx context.Context, c *client.Client, site packer.Site, instance appspec.Spec) ([]api.Node, error) {
	if site.OnNode && slices.Contains(site.Hosts, client.AnyHost) {
		return nil, usererr.Errorf(api.ExitUsage, "--on %s cannot build, because the node sees the source and can change the result", client.AnyHost).
			Hint("name a node that you trust; to list the nodes: {form node ls}")
	}
	hosts, err := hosting.Resolve(ctx, c, site.Hosts, instance.Operators, nil)
	if len(site.Hosts) == 0 {
		hosts.Keys = instance.Operators
	}
	if err == nil && len(hosts.Keys) == 0 {
		hosts, err = hosting.Resolve(ctx, c, c.Config().Hosts, nil, nil)
	}
	if err != nil {
		return nil, err
	}
	var s appspec.Spec
	if s.Owner, err = c.Owner(); err != nil {
		return nil, err
	}
	isNamed := len(hosts.Keys) > 0
	hosts.Apply(&s)
	if !isNamed {
		s.Operators, s.Labels = []stmt.Key{s.Owner}, nil // the owner's vouches, and the root key's assignments
	}
	isProven, err := hosting.Verify(ctx, c, s)
	if err != nil {
		return nil, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := c.API().Nodes(ctx)
	// Any node can say that the owner operates it. That counts only for the node that the user has chosen
	// to connect to, in a network without strangers. A fenced owner has no node of its own, and got that address with its kit.
	isOwn := func(n api.Node) bool {
		saysSo := site.Fenced || slices.Contains(n.Operators, s.Owner) || nodelabel.IsOperatorIn(n.Labels, s.Owner)
		return n.Key == self.Node.Key && (c.IsLocal() || saysSo && !self.Network.Public && !self.Network.Open)
	}
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool { return !isProven(n.Key) && (isNamed || !isOwn(n)) })
	if err == nil && len(nodes) == 0 {
		err = usererr.Errorf(api.ExitNotAllowed, "a node that builds sees the source and can change the result, and form knows of no node that you trust").
			Hint("name one with --on NODE; to list the nodes: {form node ls}").
			Hint("to trust your own node from now on: {form node vouch NODE}")
	}
	return nodes, err
}

// Sizes of a builder, in bytes.
const (
	builderDisk      = 1 << 30
	minBuilderCache  = 3 << 30
	maxBuilderCache  = 30 << 30
	minBuilderMemory = 512 << 20
	maxBuilderMemory = 4 << 30
	maxBuilderCPUs   = 4
	// maxBuilders is how many builds of one owner run on one node at once. Each has a cache of its own.
	maxBuilders = 3
)

// A builderPlace is a node with room for a build.
type builderPlace struct {
	node api.Node
	idle *appspec.Spec  // the builder to reuse; nil means a new one
	busy []string       // the names of the node's builders that are in use
	size crdt.Resources // Disk is that of the cache
}

// sizeBuilder takes a part of what a node has free, within its limit for one owner. why is "" if it fits.
func sizeBuilder(n api.Node, owner stmt.Key, idle *appspec.Spec) (size crdt.Resources, why string) {
	free := crdt.Resources{CPUs: n.CPUs, Memory: *cmp.Or(n.FreeMemory, &n.Memory), Disk: *cmp.Or(n.FreeDisk, &n.Disk)}
	_, most := nodelabel.LimitsIn(n.Labels)
	if !nodelabel.IsOperatorIn(n.Labels, owner) {
		free.CPUs = min(free.CPUs, cmp.Or(most.CPUs, free.CPUs))
		free.Memory = min(free.Memory, cmp.Or(most.Memory, free.Memory))
		free.Disk = min(free.Disk, cmp.Or(most.Disk, free.Disk))
	}
	size.CPUs = min(free.CPUs, maxBuilderCPUs)
	size.Memory = min(max(free.Memory/4*3>>26<<26, minBuilderMemory), maxBuilderMemory)
	size.Disk = min(max(free.Disk/4>>30<<30, minBuilderCache), maxBuilderCache)
	switch {
	case free.Memory < minBuilderMemory:
		return size, fmt.Sprintf("it has %s of memory free, and a build needs %s", phrase.Bytes(free.Memory), phrase.Bytes(minBuilderMemory))
	case idle != nil:
		size.Disk = idle.DiskBytes - builderDisk
	case free.Disk < builderDisk+minBuilderCache:
		return size, fmt.Sprintf("it has %s of disk free, and a build needs %s", phrase.Bytes(free.Disk), phrase.Bytes(builderDisk+minBuilderCache))
	}
	return size, ""
}

// placeBuilder prefers a node that has a cache, then one with KVM, then the one with the most memory.
func placeBuilder(ctx context.Context, c *client.Client, au *crdt.Author, nodes []api.Node, arch string) (best builderPlace, err error) {
	owner := au.Owner()
	instances, err := c.API().Instances(ctx, &owner)
	if err != nil {
		return best, err
	}
	var places []builderPlace
	var problems []string
	for _, n := range nodes {
		p, count := builderPlace{node: n}, 0
		for _, s := range au.Instances() {
			if !isBuilder(s.Env, s.Labels) || !slices.Equal(s.Operators, []stmt.Key{n.Key}) {
				continue
			}
			count++
			if !isIdleBuilder(s, instances) {
				p.busy = append(p.busy, s.Name)
			} else if p.idle == nil && s.DiskBytes > builderDisk {
				p.idle = &s
			}
		}
		why := hosting.WhyIneligible(appspec.Spec{Owner: owner, DiskBytes: builderDisk, Labels: archLabels(arch)}, hosting.ForCaller(c, n))
		switch {
		case why != "":
		case p.idle == nil && count >= maxBuilders:
			why = fmt.Sprintf("it runs %d of your builds already", count)
		default:
			p.size, why = sizeBuilder(n, owner, p.idle)
		}
		if why == "" {
			places = append(places, p)
		} else {
			problems = append(problems, c.NodeName(ctx, n.Key)+": "+why)
		}
	}
	if len(places) == 0 {
		return best, usererr.Errorf(api.ExitFailed, "none of the nodes that you trust can build now\n  %s", strings.Join(problems, "\n  ")).
			Hint("to see what uses their room: {form ls}; to name another node: --on NODE")
	}
	rank := func(p builderPlace) (n uint64) {
		if p.idle != nil {
			n |= 1 << 63
		}
		if p.node.Accel == "kvm" {
			n |= 1 << 62
		}
		return n | p.size.Memory
	}
	return slices.MaxFunc(places, func(a, b builderPlace) int { return cmp.Compare(rank(a), rank(b)) }), nil
}

func archLabels(arch string) map[string]string {
	if arch == "" {
		return nil
	}
	return map[string]string{place.ArchLabel: arch}
}
