package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/store"
)

const (
	waitReady = "ready"
	waitAll   = "all"
)

func newShipCommand(a *app) *cobra.Command {
	var o shipOptions
	c := &cobra.Command{
		Use: "ship [CID|DIR|IMAGE|FILE.tar|URL|-]", Short: "run a folder, an image or a pack on the swarm, or update its instance",
		Long: `Ships a pack to the swarm and prints the instance's ID as the last line. If you already have an
instance of that name, it is updated and keeps its ID. Use --name to create a second instance.
An instance remembers its folder or image, and form refuses another app that only has the same
name, unless --name names the instance. A clone, a moved folder and a new tag are the same app.

A folder (default .) is built first, from its Formfile or else its Dockerfile. A container image
runs unchanged, from a registry, a file that docker save wrote, an OCI layout, or standard
input (-). An image needs a tag or a registry, as in acme/web:latest, unless it is a well-known
one such as nginx. A local folder or pack wins over an image of the same name. The URL of a pack at
an IPFS gateway is pulled first; see form pack publish.

--memory, --cpus, --disk, --expose, --public, --volume, --command and --entrypoint override the
image or the Formfile. Updates keep them, and also -f and --target, until you pass --reset.
They must repeat each --build-arg. A replaced command loses the original ports and health check,
unless --expose or --public names such a port.

An update keeps the files that the app has written, and runs the new release's files. If the
release changes a file in which the app has stored data, form refuses: leave the file out of the
pack, or keep the app's version with --keep-disk, or start with empty disks with --new-disk.
--ephemeral gives up all written files at each update, and --ephemeral=PATH those below PATH.

In an update, the old VM serves until the new one is ready. An app with data restarts instead, and the
ingress holds its requests for up to two minutes. If the new release does not become ready, the nodes
return to the previous one, also after form has exited. The data keeps what the failed release has written.

form waits until enough peers have stored the pack; after that, the swarm no longer needs the
copy that form has, so a laptop can go offline. It then waits until a replica is ready and
every eligible node is used, and fails if the release does. --wait=all waits until every replica
is ready, and --no-wait for none. Without --timeout, form gives up on a VM that is not ready after
ten minutes, or after --ready-within. A stopped instance gets the release, and stays stopped.

--secret sets a secret before the instance starts. form then also waits until nodes have claimed
the replicas, and encrypts the secret for them. Values come from files or standard input, never
from the command line.`,
		Example: `  form ship
  form ship nginx:1.27 --public 80
  form ship nginx:1.27 --domain example.org
  form ship -f Dockerfile.prod --memory 1G --volume /data:10G
  form ship --name worker --command 'node worker.js'
  docker save web | form ship -
  form ship --replicas 3 --wait=all --timeout 5m
  form ship --peer /ip4/192.0.2.7/tcp/51820/p2p/12D3Koo...
  form ship --secret tls.key=tls.key
  pwgen 32 1 | form ship --secret-env DB_PASSWORD
  form pack ship bafyrei... --name canary --env MODE=canary`,
		Args: argsBetween(0, 1, "at most one CID, DIR or IMAGE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			arg := argOr(args, 0, ".")
			o.given = cmd.Flags().Changed
			if err := checkSecretFlags(arg, o.secrets); err != nil {
				return err
			}
			r, err := a.readShipRequest(o)
			if err != nil {
				return err
			}
			return a.runShip(cmd.Context(), arg, o.buildRequest(), r, o.wait)
		},
	}
	o.addFlags(c.Flags())
	c.Flags().StringArrayVar(&a.flags.to, "to", nil, "peer to ship to: a multiaddr or a ticket, like --peer (repeatable)")
	c.Flags().Lookup("to").Hidden = true
	c.SetUsageFunc(printShipUsage)
	return c
}

// runShip builds the pack at source if necessary, ships it, and prints the instance's ID.
func (a *app) runShip(ctx context.Context, source string, build packer.Request, r ship.Request, wait waitFlag) error {
	if a.getenv("FORM_OWNER") != "" { // an owner's own key needs no connection before the build
		if err := a.withSwarm(ctx, func(c *client.Client) error { return ship.CheckAllowed(ctx, c, r) }); err != nil {
			return err
		}
	}
	build.Name, build.Site.Hosts = r.Name, r.On
	build, err := a.completeRequest(build, source)
	if err == nil {
		err = ship.PrepareBuild(ctx, a.connect, &r, &build)
	}
	if err != nil {
		return err
	}
	var done ship.Result
	// Close the store before waiting for the replicas: other form processes may need it.
	err = a.withStore(ctx, func(s *store.Store) (err error) {
		if r.Draft, err = a.draftPack(ctx, s, build); err != nil {
			return err
		}
		return a.withSwarm(ctx, func(c *client.Client) (err error) {
			done, err = ship.Run(ctx, c, r)
			return err
		})
	})
	if done.ID == "" {
		return err
	}
	// The instance exists, even if the wait fails.
	if err == nil {
		err = done.Finish(ctx, a.client, wait != "", wait == waitAll)
	}
	return errors.Join(a.answerInstance(ctx, a.client, done.ID), err)
}

func (a *app) draftPack(ctx context.Context, s *store.Store, r packer.Request) (packer.Draft, error) {
	if strings.HasPrefix(r.Source, "http://") || strings.HasPrefix(r.Source, "https://") {
		id, err := gateway.Pull(ctx, s, r.Source)
		if err != nil {
			return packer.Draft{}, err
		}
		r.Source = id.String()
	}
	return offeringBase(ctx, a, s, r, a.packer(s).Draft)
}

func (a *app) answerInstance(ctx context.Context, c *client.Client, inst string) error {
	// The wait may have used up the timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()
	if !a.p.JSON {
		a.notePublicURLs(ctx, c, inst)
		return a.p.PrintLine(nil, inst)
	}
	i, err := c.API().Instance(ctx, inst)
	if err != nil {
		return err
	}
	return a.p.PrintResult(variables.RevealIn(c, c.WithVerifiedFields(i)), func(io.Writer) {})
}
