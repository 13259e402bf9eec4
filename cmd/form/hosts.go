package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// hostsFlag is --on.
type hostsFlag client.Hosts

// addFlag adds the flag. scope ends its description.
func (h *hostsFlag) addFlag(f *pflag.FlagSet, scope string) {
	f.Var(h, "on", "the only hosts: nodes, keys that vouch for nodes, or me, separated by commas; or any"+scope)
}

// Set adds to the hosts of an earlier --on.
func (h *hostsFlag) Set(text string) error {
	parsed, err := client.ParseHosts(strings.Join(append(slices.Clone(*h), text), ","))
	*h = hostsFlag(parsed)
	return err
}

func (h *hostsFlag) String() string { return strings.Join(*h, ",") }
func (h *hostsFlag) Type() string   { return "HOSTS" }

// defaultHosts returns the kit's hosts for new instances, or nil.
func (a *app) defaultHosts(k kit.Config) (client.Hosts, error) {
	if len(k.On) == 0 {
		return nil, nil
	}
	hosts, err := client.ParseHosts(strings.Join(k.On, ","))
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s: on: %w", a.kitDir().File(), err)
	}
	return hosts, nil
}

// pinKitHosts replaces the names of nodes in the kit's default hosts by their peer IDs.
func (a *app) pinKitHosts(ctx context.Context) error {
	k, err := a.loadKit()
	isName := func(word string) bool {
		_, err := stmt.ParseKey(word)
		return err != nil && word != client.AnyHost && word != client.OwnHosts
	}
	if err != nil || !slices.ContainsFunc(k.On, isName) {
		return err
	}
	err = a.withSwarm(ctx, func(c *client.Client) (err error) {
		k.On, err = hosting.Pin(ctx, c, k.On)
		return err
	})
	if err != nil {
		return usererr.Errorf(client.ExitCode(err), "the kit is written, but its hosts could not be looked up: %w", err).
			Hint("run the command again; until then, each ship looks the names up")
	}
	a.p.Note("new instances run on: %s", strings.Join(k.On, ", "))
	return kit.Save(a.kitDir(), k)
}

// hostsText describes the hosts that an instance names.
func (a *app) hostsText(i api.Instance) string {
	if i.Spec.AnyHost {
		return client.AnyHost
	}
	var names []string
	for _, k := range i.Spec.Operators {
		if k == i.Owner {
			names = append(names, "those that its owner vouches for")
		} else {
			names = append(names, a.nodeName(k))
		}
	}
	return strings.Join(names, ", ")
}

func writeReaders(w io.Writer, title string, list []readers.Reader) {
	fmt.Fprintf(w, "\n%s\n", title)
	cli.TableOf(w, list, []string{"PARTY", "WHO", "WHY", "READS"}, func(r readers.Reader) []string {
		who := cmp.Or(r.Name, textIf(!r.Key.IsZero(), r.Key.String()))
		return []string{r.Kind, who, r.Why + textIf(r.Reported, " (not proven)"), strings.Join(r.Reads, ",")}
	})
}
