package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newNodeVouchCommand(a *app) *cobra.Command {
	var r admin.VouchRequest
	var region, domain string
	var yes bool
	c := &cobra.Command{
		Use: "vouch [NODE]", Short: "sign that you trust a node, and what it is",
		Long: `Makes NODE a host of every instance that names your key with --on; for your own, that is
--on me. For those instances, your statement limits the node's size, and sets its region and
its failure domain. What you omit is what the node says of itself now.

A vouch lasts until you undo it. The node then stops the replicas that depended on it. A replica
whose data is only there waits, and does not start empty elsewhere.

Without an argument, lists your vouches.`,
		Example: `  form node vouch berlin --memory 64G --region eu --failure-domain rack1
  form ship --on me`,
		Args: argsBetween(0, 1, "at most one NODE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			describes := slices.ContainsFunc([]string{"cpus", "memory", "region", "failure-domain", "domain"}, given)
			switch {
			case len(args) == 0 && (describes || r.Undo):
				return usererr.Errorf(api.ExitUsage, "name a NODE").Hint("to list the nodes: {form node ls}")
			case describes && r.Undo:
				return usererr.Errorf(api.ExitUsage, "--undo cannot be combined with other flags")
			case given("cpus") && r.CPUs < 1:
				return usererr.Errorf(api.ExitUsage, "--cpus: %d is not a positive number", r.CPUs)
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				if len(args) == 0 {
					return a.listVouches(cmd.Context(), c)
				}
				r.Node, r.Region, r.Domain = args[0], ifGiven(given("region"), region), ifGiven(given("failure-domain") || given("domain"), domain)
				if r.Undo {
					p, err := admin.PlanWithdrawal(cmd.Context(), c, r.Node)
					if err != nil {
						return err
					}
					if ok, err := a.confirm(cmd.Context(), "Withdraw your vouch for "+a.nodeName(p.Node)+"?", "Withdraw", "Keep", yes || p.IsHarmless()); err != nil || !ok {
						return err
					}
					r.Node = p.Node.String()
				} else if err := admin.PlanVouch(cmd.Context(), c, r.Node); err != nil {
					return err
				}
				v, err := admin.Vouch(cmd.Context(), c, r)
				if err != nil {
					return err
				}
				return a.p.PrintResult(v, func(w io.Writer) {
					if v.Withdrawn {
						fmt.Fprintln(w, "you no longer vouch for "+a.nodeName(v.Node))
					} else {
						a.writeVouches(w, v)
					}
				})
			})
		},
	}
	f := c.Flags()
	f.IntVar(&r.CPUs, "cpus", 0, "the most cores that count")
	f.Var((*byteSize)(&r.Memory), "memory", "the most memory that counts, such as 64G")
	f.StringVar(&region, "region", "", "the node's region")
	f.StringVar(&domain, "failure-domain", "", "the node's failure domain, such as a rack; replicas avoid sharing one")
	f.StringVar(&domain, "domain", "", "the same as --failure-domain")
	f.Lookup("domain").Hidden = true
	f.BoolVar(&r.Undo, "undo", false, "withdraw the vouch")
	f.BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) listVouches(ctx context.Context, c *client.Client) error {
	me, err := c.Owner()
	if err != nil {
		return err
	}
	vouches, err := hosting.VouchesBy(ctx, c, me)
	if err != nil {
		return err
	}
	list := []api.Vouch{}
	for _, v := range vouches.List {
		if !v.Withdrawn {
			list = append(list, api.VouchOf(me, v))
		}
	}
	return a.p.PrintResult(list, func(w io.Writer) { a.writeVouches(w, list...) })
}

func (a *app) writeVouches(w io.Writer, list ...api.Vouch) {
	cli.TableOf(w, list, []string{"NODE", "CPUS", "MEMORY", "REGION", "DOMAIN", "PEER ID"}, func(v api.Vouch) []string {
		return []string{a.nodeName(v.Node), fmt.Sprint(v.CPUs), phrase.Bytes(v.Memory), v.Region, v.Domain, v.Node.String()}
	})
}
