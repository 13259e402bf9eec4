package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/lists"
)

func newInspectCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "inspect INSTANCE", Short: "show the details of an instance", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			i, err := c.API().Instance(ctx, i.ID) // has more details than the list
			if err != nil {
				return err
			}
			if len(i.Spec.SealedEnv) > 0 && c.IsOwn(i.Owner) {
				if _, err := c.Key(); err != nil { // may ask for the password
					a.p.Warn("the variables stay sealed: %v", err)
				}
			}
			i = guests.WithReasons(ctx, c, variables.RevealIn(c, c.WithVerifiedFields(i)))
			all, err := a.inspectInstance(ctx, c, i)
			if err != nil {
				return err
			}
			return a.p.PrintResult(all, func(w io.Writer) {
				a.writeInstance(w, i, all.Grant)
				a.writeCopies(w, i)
				a.writeSetAsideDisks(w, all)
				writeReaders(w, "who can read it:", all.Readers)
				fmt.Fprintf(w, "\n%s\n", all.summary)
			})
		}),
	}
}

func (a *app) writeInstance(w io.Writer, i api.Instance, g *appspec.Grant) {
	size := func(n uint64) string { return textIf(n > 0, phrase.Bytes(n)) }
	pairs := func(m map[string]string) string {
		return phrase.CommandLine(lists.Map(slices.Sorted(maps.Keys(m)), func(k string) string { return k + "=" + m[k] })...)
	}
	cli.Pairs(w, append([][2]string{
		{"name", i.Name}, {"id", i.ID}, {"owner", i.Owner.String()},
		{"status", appinfo.StatusText(i)}, {"reason", textIf(i.Status != api.StatusFailure, i.Reason)}, {"pack", i.Pack},
		{"generation", strconv.FormatUint(i.Generation, 10)},
		{"wanted", fmt.Sprintf("%d replicas, %s", i.Desired.Replicas, i.Desired.Phase)},
		{"vcpu", textIf(i.Spec.VCPU > 0, strconv.Itoa(i.Spec.VCPU))},
		{"memory", textIf(i.Spec.MemoryBytes > 0, phrase.Memory(i.Spec.MemoryBytes, i.Spec.BorrowedBytes))}, {"disk", size(i.Spec.DiskBytes)},
		{"expose", strings.Join(i.Spec.Expose, ", ")}, {"hosts", a.hostsText(i)}, {"region", i.Spec.Region}, {"fence", i.Spec.Fence.String()},
		{"networks", strings.Join(reach.NetworksOf(&appspec.Spec{Networks: i.Spec.Networks}), ", ")}, {"private", textIf(i.Spec.Private, "yes")},
		{"sleep", textIf(i.Spec.Sleep > 0, i.Spec.Sleep.String())},
		{"variables", pairs(i.Spec.Env)}, {"sealed variables", strings.Join(slices.Sorted(maps.Keys(i.Spec.SealedEnv)), ", ")},
		{"labels", pairs(i.Spec.Labels)}, {"partition", i.Spec.Partition}, {"replicate", replicateText(i.Spec)},
		{"voters", lists.Join(i.Spec.Voters, " ", a.nodeName)}, {"delegates", keysText(i.Spec.Delegates)},
	}, append(grantPairs(g, i.Locked), a.publicPairs(i)...)...)...)
	for _, o := range i.Omitted {
		fmt.Fprintf(w, "left out: a change to %s by %s, signed %s, was not applied; you can make it again\n",
			strings.Join(o.Keys, ", "), o.Author.Short(), o.SignedAt.Format(time.RFC3339))
	}
	if len(i.Replicas) == 0 {
		return
	}
	fmt.Fprintln(w)
	cli.TableOf(w, i.Replicas, []string{"REPLICA", "PHASE", "READY", "NODE", "ACCEL", "STARTED", "ADDRESS", "REASON"}, func(r api.Replica) []string {
		return []string{
			strconv.Itoa(r.Slot), r.Phase, yesOrNo(r.Ready), a.nodeName(r.Node), stringOrEmpty(r.Accel), phrase.Time(r.StartedAt), stringOrEmpty(r.Address), r.Reason,
		}
	})
}

// inspectedInstance adds the readers, and the disks, which only the owner may see.
type inspectedInstance struct {
	api.Instance
	Disks   []client.NodeDisk `json:"disks,omitempty"`
	Readers []readers.Reader  `json:"readers"`
	Grant   *appspec.Grant    `json:"grant,omitempty"`

	summary string // of the readers
}

// inspectInstance adds the disks if the user owns the instance. It skips nodes that do not answer.
func (a *app) inspectInstance(ctx context.Context, c *client.Client, i api.Instance) (out inspectedInstance, err error) {
	out.Instance = i
	if i.Confidential {
		spec, err := c.VerifiedSpec(ctx, i.ID)
		out.Grant = spec.Grant
		if err != nil {
			return out, err
		}
	}
	audience, err := readers.FindAudience(ctx, c, i)
	out.Readers, out.Disks, out.summary = audience.Readers, audience.Disks, audience.Summary
	return out, err
}

func (a *app) writeSetAsideDisks(w io.Writer, i inspectedInstance) {
	aside := slices.DeleteFunc(slices.Clone(i.Disks), func(d client.NodeDisk) bool { return d.State != api.DiskAside })
	if len(aside) == 0 {
		return
	}
	title := advice.Textf("disks that are set aside; to restore the latest with its pack: {form disk restore %s}", i.Name)
	fmt.Fprintf(w, "\n%s\n", title.Render(a.p.KitFor, a.p.Flags...))
	a.writeDisks(w, aside)
}
