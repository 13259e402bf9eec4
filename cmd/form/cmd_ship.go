package main

import (
	"context"
	"errors"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/store"
)

const (
	waitReady = "ready"
	waitAll   = "all"
)

type shipOptions struct {
	request ship.Request // has the flags that need no parsing
	build   packer.Request
	wait    waitFlag
	hold    time.Duration
	sshKeys []string
	env     []string
	labels  []string
	domains []string
	region  string
	voters  string
	secrets secretFlags

	update         bool // form update: the instance exists and keeps its name
	recreates      bool // with empty disks
	sealsVariables bool
	given          func(string) bool // whether a flag was given
}

func (o *shipOptions) addFlags(f *pflag.FlagSet) {
	r := &o.request
	addBuildFlags(f, &o.build)
	if !o.update {
		f.StringVar(&r.Name, "name", "", "name of the instance (default: the pack's)")
		o.secrets.addFlags(f)
	} else {
		f.BoolVar(&r.LeaveNow, "leave-now", false, "with --on: drop the former hosts at once, and give up the data that only they have")
	}
	(*hostsFlag)(&r.On).addFlag(f, " (default: as before, or the kit's)")
	f.IntVar(&r.Replicas, "replicas", 0, "how many replicas to run (default: the Formfile's, else 1, or 2 with --ephemeral)")
	addSeparateDataFlag(f, &r.SeparateData)
	(*replicateFlag)(&r.Replicate).addFlag(f, " (default: as before, or the Formfile's, else sync for one replica or with a VOLUME)")
	f.BoolVar(&r.KeepDisk, "keep-disk", false, "if the pack changes a file in which the app has stored data, or code that a volume hides, keep the app's version instead of refusing")
	f.BoolVar(&r.NewDisk, "new-disk", false, "start with empty disks; the current ones can be restored for a week, with their pack")
	addDropCommitsFlag(f, &r.DropCommits)
	f.BoolVar(&r.Reset, "reset", false, "drop --memory, --volume, --target and similar flags of earlier ships, which an update otherwise keeps")
	addGrantFlags(f, &r.Grant)
	addFenceFlags(f, &r.Fence)
	addReachFlags(f, &r.Reach)
	addSleepFlag(f, &r.Settings)
	f.BoolVar(&r.NoRollback, "no-rollback", false, "keep a release that does not become ready, for debugging, instead of returning to the previous one")
	f.DurationVar(&r.ReadyWithin, "ready-within", 0, "undo a release that is not ready after this time (default: 3m, or more if its last start or its health check needs it)")
	o.wait.addDefaultFlags(f)
	f.DurationVar(&o.hold, "hold", await.DefaultHold, "how long to wait for enough peers to store the pack, and for confidential guests to get their key")
	f.StringArrayVar(&o.sshKeys, "ssh-key", nil, "SSH public key, or file of keys, that may log in besides the kit's; replaces those of earlier ships and other kits, and none only removes them (repeatable)")
	f.StringArrayVarP(&o.env, "env", "e", nil, "variable for the entrypoint: K=V to set it, K- to remove it; only you and its hosts can read it (repeatable)")
	f.StringArrayVar(&o.domains, "domain", nil, "own DNS name that leads to the app, as HOST[/PATH] with the options of DOMAIN; later ships keep it (repeatable)")
	f.StringVar(&o.region, "region", "", "run only on nodes in this region (empty: any region)")
	f.StringVar(&o.voters, "voters", "auto", "voters for PARTITION stop-minority or fence: an odd number of nodes separated by commas, a count, or auto, which picks 3")
	f.StringArrayVar(&o.labels, "label", nil, "label that a node must have: K=V to require it, K- to remove the requirement (repeatable)")
}

func addSeparateDataFlag(f *pflag.FlagSet, separates *bool) {
	f.BoolVar(separates, "separate-data", false, "add replicas although the only one has data; each new one starts empty, and keeps its own data")
}

func addDropCommitsFlag(f *pflag.FlagSet, drops *bool) {
	f.BoolVar(drops, "drop-commits", false, "discard what form commit has added to the pack, instead of keeping it or refusing")
}

func addSleepFlag(f *pflag.FlagSet, s *ship.Settings) {
	f.Func("sleep", "let a replica sleep after this `time` without work, such as 10m, until it is asked; or off", func(value string) error {
		s.Sleep = new(idle.Seconds)
		return s.Sleep.Set(value)
	})
}

func addReachFlags(f *pflag.FlagSet, r *ship.Reach) {
	f.BoolFunc("private", "keep the public ports closed, until --private=false (default: as before; true for a copy)", func(value string) error {
		isPrivate, err := strconv.ParseBool(value)
		r.Private = &isPrivate
		if err != nil {
			return errors.New("use true or false")
		}
		return nil
	})
	f.Func("network", "`list` of networks on which your other instances reach this one: names, default, project, project:NAME; or none (default: as before, or default)", func(value string) error {
		r.Networks = append(r.Networks, strings.Split(value, ",")...)
		return nil
	})
}

func addFenceFlags(f *pflag.FlagSet, c *fence.Change) {
	set := func(name string) func(string) error { return func(value string) error { return c.Set(name, value) } }
	f.Func("egress", "`list` of all that the guest may connect to, as NAME,*.NAME,CIDR; or none, or any (default: as before, or the Formfile's)", set("egress"))
	f.BoolFunc("isolated", "keep the guest off the mesh, and so from your other apps, until --isolated=false", set("isolated"))
	f.Func("lifetime", "stop the instance after this `time` from now, such as 90m or 7d, and keep its disks; off ends the limit", set("lifetime"))
}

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

An update causes no outage: the old VM serves until the new one is ready, or else the ingress holds
requests during the swap. If the new release does not become ready, the nodes return to the previous
one, also after form has exited. The data keeps what the failed release has written.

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
