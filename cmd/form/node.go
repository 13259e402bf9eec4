package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

func newNodeCommand(a *app) *cobra.Command {
	return newGroupCommand("node", "manage the nodes of the swarm", newNodeLsCommand(a), newNodeStatusCommand(a), newNodeDrainCommand(a, true), newNodeDrainCommand(a, false),
		newNodeForgetCommand(a), newNodeOperatorCommand(a))
}

// withSwarm connects, calls f and closes the connection.
func (a *app) withSwarm(ctx context.Context, f func(*swarm.Conn) error) (err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closeKeepingError(c, &err)
	return f(c)
}

func newNodeLsCommand(a *app) *cobra.Command {
	wide := false
	c := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "list the nodes of the swarm", Args: noArgs(),
		Long: `Lists the nodes by name. If several have the same name, the end of the peer ID tells them
apart. MEMORY and DISK show how much of a node's offer is free.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error {
				nodes, err := c.API().Nodes(cmd.Context())
				if err != nil {
					return err
				}
				return a.p.Answer(orEmpty(nodes), func(w io.Writer) { a.writeNodes(w, nodes, wide) })
			})
		},
	}
	c.Flags().BoolVarP(&wide, "wide", "w", false, "also show peer IDs and addresses")
	return c
}

func (a *app) writeNodes(w io.Writer, nodes []api.Node, wide bool) {
	header := []string{"NODE", "STATE", "CPUS", "MEMORY", "DISK", "ACCEL", "REPLICAS", "REGION", "LABELS", "VERSION"}
	if wide {
		header = append(header, "PEER ID", "ADDRESSES")
	}
	var rows [][]string
	for _, n := range nodes {
		row := []string{a.nodeName(n.Key), nodeStateText(n), fmt.Sprint(n.CPUs), freeOf(n.FreeMemory, n.Memory), freeOf(n.FreeDisk, n.Disk),
			n.Accel, fmt.Sprint(n.Instances), n.Region, nodeLabels(n.Labels), n.Version}
		if wide {
			row = append(row, n.Key.String(), strings.Join(hostAddrs(n.Addrs), " "))
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(x, y []string) int { return strings.Compare(x[0], y[0]) })
	cli.Table(w, header, rows)
}

// freeOf returns "free of total". Older nodes report only the total.
func freeOf(free *uint64, total uint64) string {
	if free == nil {
		return cli.Bytes(total)
	}
	return cli.Bytes(*free) + " of " + cli.Bytes(total)
}

// hostAddrs returns the addresses without their peer ID suffix.
func hostAddrs(addrs []string) []string {
	var out []string
	for _, addr := range addrs {
		host, _, _ := strings.Cut(addr, "/p2p/")
		if !slices.Contains(out, host) {
			out = append(out, host)
		}
	}
	return out
}

func nodeStateText(n api.Node) string {
	s := n.Live
	if n.Self {
		s = "here"
	}
	if n.Draining {
		s += ", draining"
	}
	if plan.Unwritable(n.Labels) {
		s += ", cannot write its disk"
	}
	if n.Twin != "" {
		s += ", two hosts run with its key"
	}
	return s
}

func keysText(keys []stmt.Key) string {
	var out []string
	for _, k := range keys {
		out = append(out, k.String())
	}
	return strings.Join(out, " ")
}

func labelText(m map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, k+"="+m[k])
	}
	return strings.Join(out, " ")
}

// nodeLabels formats the labels that the operator set, and whose instances the node accepts.
// formd's own labels appear in other columns, or are internal.
func nodeLabels(m map[string]string) string {
	own := maps.Clone(m)
	maps.DeleteFunc(own, func(k, _ string) bool { return strings.HasPrefix(k, "formd.") })
	text := labelText(own)
	if label, says := m[plan.AcceptLabel]; says {
		text = strings.TrimSpace("accept=" + api.AcceptText(label) + " " + text)
	}
	return text
}

func newNodeStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "status [NODE]", Short: "show one node: its addresses, capacity and acceleration",
		Long: "Shows the connected node, or NODE: a name, a peer ID or the end of a peer ID.",
		Args: argsBetween(0, 1, "at most one NODE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error {
				self, err := c.API().Node(cmd.Context())
				if err != nil {
					return err
				}
				if len(args) == 1 {
					n, err := a.lookUpNode(cmd.Context(), c, args[0])
					if err != nil {
						return err
					}
					if n.Key != self.Node.Key {
						// Other nodes have fewer details, under the same JSON keys.
						v := struct {
							Node   api.Node            `json:"node"`
							Lately []history.PastEvent `json:"lately"`
						}{n, a.recentEvents(cmd.Context(), c, api.HistoryOptions{Node: n.Key})}
						return a.p.Answer(v, func(w io.Writer) {
							writeNode(w, n)
							writeRecentEvents(w, v.Lately)
						})
					}
				}
				v := struct {
					api.Self
					Lately []history.PastEvent `json:"lately"`
				}{self, a.recentEvents(cmd.Context(), c, api.HistoryOptions{Node: self.Node.Key})}
				return a.p.Answer(v, func(w io.Writer) {
					defer func() { writeRecentEvents(w, v.Lately) }()
					writeNode(w, self.Node,
						[2]string{"network", self.Network.Name + " (" + self.Network.Short + ")"},
						[2]string{"accepts", self.Accept}, [2]string{"api", self.API}, [2]string{"web", self.Web},
						[2]string{"metrics", self.Metrics}, [2]string{"data", self.DataDir},
						[2]string{"up", (time.Duration(self.Uptime) * time.Second).String()},
						[2]string{"warnings", strings.Join(self.Warnings, "; ")})
				})
			})
		},
	}
}

// equivocationsText lists the versions for which a node has signed two different statements.
func equivocationsText(list []api.Equivocation) string {
	var out []string
	for _, e := range list {
		out = append(out, fmt.Sprintf("two %s statements under epoch %d, seq %d", e.Kind, e.Epoch, e.Seq))
	}
	return strings.Join(out, "; ")
}

func writeNode(w io.Writer, n api.Node, more ...[2]string) {
	cli.Pairs(w, append([][2]string{
		{"name", n.Name}, {"node", n.Key.String()}, {"state", nodeStateText(n)}, {"cpus", fmt.Sprint(n.CPUs)}, {"memory", freeOf(n.FreeMemory, n.Memory)},
		{"disk", freeOf(n.FreeDisk, n.Disk)}, {"acceleration", n.Accel}, {"replicas", fmt.Sprint(n.Instances)},
		{"holds", countText(len(n.Holds), "pack")}, {"region", n.Region}, {"labels", nodeLabels(n.Labels)},
		{"version", n.Version}, {"operators", keysText(n.Operators)}, {"assigned operator", operatorText(n.Operator)},
		{"equivocated", equivocationsText(n.Equivocations)}, {"twin at", n.Twin},
	}, more...)...)
	for _, a := range n.Addrs {
		fmt.Fprintln(w, "  "+a)
	}
}

type forgetOptions struct {
	yes, force, dropBases bool
}

func newNodeForgetCommand(a *app) *cobra.Command {
	var o forgetOptions
	c := &cobra.Command{
		Use: "forget NODE", Short: "remove a node from the network permanently",
		Long: `Revokes a node permanently. Every node drops its record and its claims, and refuses to talk to
it. To join again, the machine needs a new key (an empty --data folder) and a ticket.

You need not forget a node just because it is dead: its replicas run elsewhere, and after a
week the other nodes stop counting it.

NODE is a name, a peer ID or the end of one. Run this command on a node that has the root key,
through its local socket. It also works from anywhere with the key of the node's operator,
as named by formd run --operator or by the node's ticket.

Base names that the node published stay valid, because other nodes have the files. If you no
longer trust the node, add --drop-bases to withdraw those names too.`,
		Args: argsBetween(1, 1, "one NODE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error { return a.runForget(cmd.Context(), c, args[0], o) })
		},
	}
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&o.force, "force", false, "forget the node even if it is alive")
	c.Flags().BoolVar(&o.dropBases, "drop-bases", false, "also withdraw the base names that the node published")
	return c
}

func (a *app) runForget(ctx context.Context, c *swarm.Conn, name string, o forgetOptions) error {
	n, err := a.lookUpNode(ctx, c, name)
	if err != nil {
		// A node that has been dead for a long time is no longer listed.
		key, perr := stmt.ParseKey(name)
		if perr != nil {
			return err
		}
		n = api.Node{Key: key, Live: "dead"}
	}
	if !o.force && (n.Self || n.Live == "alive") {
		return cli.Errorf(api.ExitFailed, "node %s is alive", a.nodeName(n.Key)).
			Hint("first move its replicas, by running this on the node: form node drain").Hint("to remove it permanently anyway, add --force")
	}
	bases, err := a.basesToKeep(ctx, c, n.Key, o.dropBases)
	if err != nil {
		return err
	}
	left, err := replicasOn(ctx, c, n.Key, true)
	if err != nil {
		return err
	}
	if names := namesWithVolumes(left); len(names) > 0 {
		a.p.Warn("the volumes of %s exist only on %s; those replicas will start elsewhere with empty volumes", strings.Join(names, ", "), a.nodeName(n.Key))
	}
	if ok, err := a.confirm(ctx, fmt.Sprintf("Remove %s (%s) from the network permanently?", a.nodeName(n.Key), n.Key), "Forget", "Keep", o.yes); err != nil || !ok {
		return err
	}
	done, err := c.API().Forget(ctx, n.Key, api.ForgetRequest{DropBases: o.dropBases})
	if api.ExitOf(err) == api.ExitNotAllowed && len(n.Operators) > 0 {
		done, err = a.forgetAsOperator(ctx, c, n, bases)
	}
	if err != nil {
		return err
	}
	return a.p.Answer(done, func(w io.Writer) { fmt.Fprintln(w, done.Node) })
}

// forgetAsOperator revokes a node with its operator's key. The names in bases stay published.
func (a *app) forgetAsOperator(ctx context.Context, c *swarm.Conn, n api.Node, bases []stmt.BaseBody) (api.Forgotten, error) {
	key, err := a.openKey()
	if err != nil {
		return api.Forgotten{}, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return api.Forgotten{}, err
	}
	keys, err := stmt.OperatorsOf(n.Operated, network, n.Key)
	if err != nil {
		return api.Forgotten{}, fmt.Errorf("operators of %s: %w", n.Key, err)
	}
	if !slices.Contains(keys, stmt.KeyOf(key)) {
		return api.Forgotten{}, cli.Errorf(api.ExitNotAllowed, "your key is not an operator of %s", a.nodeName(n.Key)).
			Hint("to see its operators: form node status %s", n.Key).Hint("or run this command on the node that founded the network; if that node is lost, restore its root.key: docs/operators/maintenance.md")
	}
	raw, err := stmt.SignMember(key, network, stmt.MemberBody{Key: n.Key, Role: stmt.RoleNode, Revoked: true, Bases: bases}, n.Operated, 0, 0)
	if err != nil {
		return api.Forgotten{}, err
	}
	_, err = c.API().Submit(ctx, [][]byte{raw})
	return api.Forgotten{Node: n.Key}, err
}

func newPeersCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "peers", Short: "list the node's connections to its peers", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error {
				peers, err := c.API().Peers(cmd.Context())
				if err != nil {
					return err
				}
				return a.p.Answer(orEmpty(peers), func(w io.Writer) {
					var rows [][]string
					for _, p := range peers {
						path := "relayed"
						if p.Direct {
							path = "direct"
						}
						rtt := ""
						if p.Latency > 0 {
							rtt = fmt.Sprintf("%.1f ms", p.Latency*1000)
						}
						rows = append(rows, []string{a.peerName(p), p.Role, path, p.Transport, rtt, strings.Join(p.Addrs[:min(len(p.Addrs), 1)], " ")})
					}
					cli.Table(w, []string{"PEER", "ROLE", "PATH", "TRANSPORT", "RTT", "ADDRESS"}, rows)
				})
			})
		},
	}
}

func (a *app) peerName(p api.Peer) string {
	k, err := stmt.ParseKey(p.ID)
	if err != nil {
		return p.ID
	}
	return a.nodeName(k)
}

func (a *app) runSwarmStatus(ctx context.Context) error {
	return a.withSwarm(ctx, func(c *swarm.Conn) error {
		s, err := c.API().Status(ctx)
		if err != nil {
			return err
		}
		return a.p.Answer(s, func(w io.Writer) {
			cli.Pairs(w, [2]string{"network", s.Network.Name + " (" + s.Network.Short + ")"}, [2]string{"node", a.nodeName(s.Self)},
				[2]string{"version", s.Version}, [2]string{"nodes", fmt.Sprintf("%d, %d alive", s.Nodes, s.NodesAlive)},
				[2]string{"peers", fmt.Sprint(s.Peers)}, [2]string{"instances", tallyText(s.Instances)},
				[2]string{"replicas", tallyText(s.Replicas)}, [2]string{"VMs here", fmt.Sprint(s.Local)},
				[2]string{"cpus", fmt.Sprintf("%d free of %d", s.Capacity.FreeCPUs, s.Capacity.CPUs)},
				[2]string{"memory", fmt.Sprintf("%s free of %s", cli.Bytes(s.Capacity.FreeMemory), cli.Bytes(s.Capacity.Memory))},
				[2]string{"disk", fmt.Sprintf("%s free of %s", cli.Bytes(s.Capacity.FreeDisk), cli.Bytes(s.Capacity.Disk))})
		})
	})
}

func tallyText(m map[string]int) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if m[k] > 0 {
			out = append(out, fmt.Sprintf("%d %s", m[k], k))
		}
	}
	if len(out) == 0 {
		return "none"
	}
	return strings.Join(out, ", ")
}
