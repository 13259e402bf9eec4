package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func newNodeCommand(a *app) *cobra.Command {
	return newGroupCommand("node", "manage the nodes of the swarm", newNodeAddCommand(a),
		newNodeUpgradeCommand(a), newNodeRmCommand(a), newNodeLsCommand(a), newNodeStatusCommand(a),
		newNodeDrainCommand(a, true), newNodeDrainCommand(a, false),
		newNodeForgetCommand(a), newNodeLeaveCommand(a), newNodeOperatorCommand(a), newNodeRefuseCommand(a), newNodeVouchCommand(a), newNodeWhoCommand(a))
}

func newNodeLsCommand(a *app) *cobra.Command {
	wide := false
	c := &cobra.Command{
		Use: "ls", Short: "list the nodes of the swarm", Args: noArgs(),
		Long: `Lists the nodes by name. If several have the same name, the end of the peer ID tells them
apart. STATE is "here" for the node that form is connected to. MEMORY and DISK show how much of a
node's offer is free. COPIES appears if a node keeps any as a standby. LIMITS appears if an
operator reserves a part of the offer for itself, or limits each other owner.`,
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			nodes, err := c.API().Nodes(ctx)
			if err != nil {
				return err
			}
			return a.p.PrintResult(lists.OrEmpty(nodes), func(w io.Writer) { a.writeNodes(w, nodes, wide) })
		}),
	}
	c.Flags().BoolVarP(&wide, "wide", "w", false, "also show peer IDs and addresses")
	return c
}

func (a *app) writeNodes(w io.Writer, nodes []api.Node, wide bool) {
	header := []string{"NODE", "STATE", "CPUS", "MEMORY", "DISK", "ACCEL", "REPLICAS", "REGION", "LABELS", "VERSION"}
	if wide {
		header = append(header, "PEER ID", "ADDRESSES")
	}
	withCopies := slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Copies > 0 })
	if withCopies {
		header = append(header, "COPIES")
	}
	withLimits := slices.ContainsFunc(nodes, func(n api.Node) bool { return nodeLimitsText(n) != "" })
	if withLimits {
		header = append(header, "LIMITS")
	}
	var rows [][]string
	for _, n := range nodes {
		row := []string{a.nodeName(n.Key), client.NodeStateText(n), fmt.Sprint(n.CPUs), freeOf(n.FreeMemory, n.Memory), freeOf(n.FreeDisk, n.Disk),
			n.Accel, fmt.Sprint(n.Instances), n.Region, admin.NodeLabelsText(n.Labels), n.Version}
		if wide {
			row = append(row, n.Key.String(), strings.Join(hostAddrs(n.Addrs), " "))
		}
		if withCopies {
			row = append(row, fmt.Sprint(n.Copies))
		}
		if withLimits {
			row = append(row, nodeLimitsText(n))
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(x, y []string) int { return strings.Compare(x[0], y[0]) })
	cli.Table(w, header, rows)
}

// nodeLimitsText describes how much of a node's offer other owners than its operators cannot use.
func nodeLimitsText(n api.Node) string {
	var out []string
	reserve, perOwner := nodelabel.LimitsIn(n.Labels)
	if text := admin.LimitsText(stmt.Quota{CPUs: reserve.CPUs, Memory: reserve.Memory, Disk: reserve.Disk}); text != "" {
		out = append(out, "reserved: "+text)
	}
	if text := admin.LimitsText(perOwner); text != "" {
		out = append(out, "per owner: "+text)
	}
	return strings.Join(out, "; ")
}

// freeOf returns "free of total". A connected node below the floor may report only the total.
func freeOf(free *uint64, total uint64) string {
	if free == nil {
		return phrase.Bytes(total)
	}
	return phrase.Bytes(*free) + " of " + phrase.Bytes(total)
}

func hostAddrs(addrs []string) []string {
	return lists.Unique(lists.Map(addrs, func(addr string) string {
		host, _, _ := strings.Cut(addr, "/p2p/")
		return host
	}))
}

func newNodeStatusCommand(a *app) *cobra.Command {
	var whatIf, all bool
	c := &cobra.Command{
		Use: "status [NODE]", Short: "show one node: its addresses, capacity and acceleration",
		Long: `Shows the connected node, or NODE: a name, a peer ID or the end of a peer ID.

With --what-if, the command tells what would happen if that node died now: where each replica would
restart, what it could lose, or why it would wait. The connected node computes this with the rules
by which all nodes decide. Nothing is changed.`,
		Args: argsBetween(0, 1, "at most one NODE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if all && !whatIf {
				return usererr.Errorf(api.ExitUsage, "--all applies only to --what-if").Hint("add --what-if, or omit --all")
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				if whatIf {
					return a.runWhatIf(cmd.Context(), c, cmp.Or(args...), all)
				}
				self, err := c.API().Node(cmd.Context())
				if err != nil {
					return err
				}
				if len(args) == 1 {
					n, err := c.FindNode(cmd.Context(), args[0])
					if err != nil {
						return err
					}
					if n.Key != self.Node.Key {
						// Other nodes have fewer details, under the same JSON keys.
						v := struct {
							Node   api.Node            `json:"node"`
							Lately []history.PastEvent `json:"lately"`
						}{n, logs.RecentEvents(cmd.Context(), c, api.HistoryOptions{Node: n.Key})}
						return a.p.PrintResult(v, func(w io.Writer) {
							writeNode(w, n)
							writeRecentEvents(w, v.Lately)
						})
					}
				}
				v := struct {
					api.Self
					Lately []history.PastEvent `json:"lately"`
				}{self, logs.RecentEvents(cmd.Context(), c, api.HistoryOptions{Node: self.Node.Key})}
				return a.p.PrintResult(v, func(w io.Writer) {
					defer func() { writeRecentEvents(w, v.Lately) }()
					writeNode(w, self.Node,
						[2]string{"network", networkText(self.Network)}, [2]string{"alone", self.Alone},
						[2]string{"accepts", self.Accept}, [2]string{"api", self.API}, [2]string{"web", self.Web},
						[2]string{"gateway", self.Gateway}, [2]string{"metrics", self.Metrics}, [2]string{"data", self.DataDir},
						[2]string{"up", (time.Duration(self.Uptime) * time.Second).String()},
						[2]string{"warnings", strings.Join(self.Warnings, "; ")})
				})
			})
		},
	}
	c.Flags().BoolVar(&whatIf, "what-if", false, "tell what would happen if the node died")
	c.Flags().BoolVar(&all, "all", false, "with --what-if, list the apps of other owners too")
	return c
}

func networkName(n api.Network) string {
	if n.Public { // it is called "private", like every network with a root key
		return "public"
	}
	return n.Name
}

func networkText(n api.Network) string { return networkName(n) + " (" + n.Short + ")" }

func writeNode(w io.Writer, n api.Node, more ...[2]string) {
	copies := textIf(n.Copies > 0, fmt.Sprintf("%d, as a standby", n.Copies))
	reserve, perOwner := nodelabel.LimitsIn(n.Labels)
	vouchers := lists.Map(n.Vouches, func(v api.Vouch) stmt.Key { return v.By })
	cli.Pairs(w, append([][2]string{
		{"name", n.Name}, {"node", n.Key.String()}, {"state", client.NodeStateText(n)}, {"cpus", fmt.Sprint(n.CPUs)}, {"memory", freeOf(n.FreeMemory, n.Memory)},
		{"disk", freeOf(n.FreeDisk, n.Disk)}, {"acceleration", n.Accel}, {"replicas", fmt.Sprint(n.Instances)}, {"copies", copies},
		{"holds", phrase.Count(len(n.Holds), "pack")}, {"region", n.Region}, {"labels", admin.NodeLabelsText(n.Labels)},
		{"version", n.Version}, {"operators", keysText(n.Operators)}, {"assigned operator", operatorText(n.Operator)},
		{"strangers share", admin.StrangerLimitsText(n.StrangerLimits)},
		{"contact", n.Contact}, {"reserved", admin.LimitsText(stmt.Quota{CPUs: reserve.CPUs, Memory: reserve.Memory, Disk: reserve.Disk})},
		{"per owner", admin.LimitsText(perOwner)},
		{"vouched for by", keysText(vouchers)}, {"equivocated", admin.EquivocationsText(n.Equivocations)}, {"twin at", n.Twin},
	}, more...)...)
	for _, a := range n.Addrs {
		fmt.Fprintln(w, "  "+a)
	}
}

// nodeName returns a node's display name; see [crdt.NodeNames.Show].
func (a *app) nodeName(k stmt.Key) string {
	if a.nodeNames == nil {
		return k.Short()
	}
	return a.nodeNames(k)
}

func newNodeLeaveCommand(a *app) *cobra.Command {
	yes, force := false, false
	c := &cobra.Command{
		Use: "leave", Short: "take this machine's node out of its network permanently",
		Long: `Removes the node on this machine from its network. It needs the node's socket, but neither the
root key nor a kit. Run form node drain first, so that the replicas move to other nodes. To join
again, the machine needs an empty --data folder.`,
		Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			p, err := admin.PlanLeave(ctx, c, force)
			if err != nil {
				return err
			}
			if ok, err := a.confirmLoss(ctx, p.Emptied, fmt.Sprintf("Take %s out of the network permanently?", p.Name), "Leave", "Stay", yes); err != nil || !ok {
				return err
			}
			done, err := admin.Leave(ctx, c, p)
			if err != nil {
				return err
			}
			a.p.Note("node %s has left the network; you can stop formd, and the disks of its VMs stay in its data folder", p.Name)
			return a.p.PrintLine(done, done.Node)
		}),
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&force, "force", false, "leave even if the node has replicas or copies")
	return c
}
