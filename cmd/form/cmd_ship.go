package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

const (
	// defaultReplicas applies when neither a flag nor the Formfile sets the number.
	defaultReplicas = 2
	// defaultHold is how long form waits for the swarm to store a pack.
	defaultHold = 3 * time.Minute
	waitReady   = "ready"
	waitAll     = "all"
)

type shipOptions struct {
	build       packer.Request
	name        string
	replicas    int
	to          []string
	wait        string
	hold        time.Duration
	sshKeys     []string
	env         []string
	labels      []string
	region      string
	voters      string
	secrets     secretFlags
	keepDisk    bool
	newDisk     bool
	reset       bool          // drop the overrides of earlier ships
	swap        *packSwap     // set by form commit
	readyWithin time.Duration // set by form commit
	nodes       []stmt.Key    // if set, only these nodes may run the instance

	update  bool              // manage update: the instance exists and keeps its name
	inPlace bool              // manage update without a pack: change only what the flags name
	id      string            // of the instance to update, or ""
	given   func(string) bool // whether a flag was given
}

func (o *shipOptions) addFlags(f *pflag.FlagSet) {
	addBuildFlags(f, &o.build)
	if !o.update {
		f.StringVar(&o.name, "name", "", "name of the instance (default: the pack's)")
		f.StringArrayVar(&o.to, "to", nil, "peer to ship to: a multiaddr or a ticket, like --peer (repeatable)")
		o.secrets.addFlags(f)
	}
	f.IntVar(&o.replicas, "replicas", 0, "how many replicas to run (default: the Formfile's, else 2, or 1 with a VOLUME)")
	f.BoolVar(&o.keepDisk, "keep-disk", false, "keep the replicas' disks even if the pack's files changed; unsafe if the pack contains a database's initial data")
	f.BoolVar(&o.newDisk, "new-disk", false, "start with empty disks; the current ones can be restored for a week, with their pack")
	f.BoolVar(&o.reset, "reset", false, "drop --memory, --volume, --command and similar flags of earlier ships, which an update otherwise keeps")
	(*waitFlag)(&o.wait).addFlag(f)
	f.DurationVar(&o.hold, "hold", defaultHold, "how long to wait for enough peers to store the pack")
	f.StringArrayVar(&o.sshKeys, "ssh-key", nil, "SSH public key, or file of keys, that may log in besides the kit's; replaces those of earlier ships (repeatable)")
	f.StringArrayVarP(&o.env, "env", "e", nil, "variable for the entrypoint: K=V to set it, K- to remove it; members can read it, so no secrets (repeatable)")
	f.StringVar(&o.region, "region", "", "run only on nodes in this region (empty: any region)")
	f.StringVar(&o.voters, "voters", "auto", "voters for PARTITION stop-minority or fence: an odd number of nodes separated by commas, a count, or auto, which picks 3")
	f.StringArrayVar(&o.labels, "label", nil, "label that a node must have: K=V to require it, K- to remove the requirement (repeatable)")
}

func newShipCommand(a *app) *cobra.Command {
	var o shipOptions
	c := &cobra.Command{
		Use: "ship [CID|DIR|IMAGE|FILE.tar|-]", Short: "build a pack if necessary, and run it on the swarm",
		Long: `Ships a pack to the swarm and prints the instance's ID as the last line. If you already have an
instance of that name, it is updated and keeps its ID. Use --name to create a second instance.

A folder (default .) is built first, from its Formfile or else its Dockerfile. A container image
runs unchanged, from a registry, a file that docker save wrote, an OCI layout, or standard
input (-). An image needs a tag or a registry, as in acme/web:latest, unless it is a well-known
one such as nginx. A local folder or pack wins over an image of the same name.

--memory, --cpus, --disk, --expose, --public, --volume, --command and --entrypoint override the
image or the Formfile. Updates keep them until you pass --reset. A replaced command loses the
original ports and health check, unless --expose or --public names such a port.

An update keeps the replicas' disks if the pack's files are the same. Settings such as MEM, DISK,
ENV, EXPOSE, USER and ENTRYPOINT may change. If the files differ, the replicas start with empty
disks. For a week, form manage disk restore can bring back the old disks with their pack.

--keep-disk runs the new pack on the old disks. Files that the replicas changed stay, and all
others come from the new pack. That suits an app that created its own data. If the pack contains
a database's initial data, the database may end up mixed; in that case export the data, ship
with --new-disk, and import the data again.

form waits until enough peers have stored the pack; after that, the swarm no longer needs the
copy that form has, so a laptop can go offline. --wait also waits until a replica is ready and
every eligible node is used. --wait=all waits until every replica is ready.

--secret sets a secret before the instance starts. form then also waits until nodes have claimed
the replicas, and encrypts the secret for them. Values come from files or standard input, never
from the command line.`,
		Example: `  form ship
  form ship nginx:1.27 --public 80
  form ship -f Dockerfile.prod --memory 1G --volume /data:10G
  form ship --name worker --command 'node worker.js'
  docker save web | form ship -
  form ship --replicas 3 --wait --timeout 5m
  form ship --to /ip4/192.0.2.7/tcp/51820/p2p/12D3Koo...
  form ship --secret tls.key=tls.key --wait
  pwgen 32 1 | form ship --secret-env DB_PASSWORD
  form pack ship bafyrei... --name canary --env MODE=canary`,
		Args: argsBetween(0, 1, "at most one CID, DIR or IMAGE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			arg := argOr(args, 0, ".")
			o.given = cmd.Flags().Changed
			a.flags.peers = append(a.flags.peers, o.to...)
			return a.runShip(cmd.Context(), arg, o)
		},
	}
	o.addFlags(c.Flags())
	return c
}

func (a *app) runShip(ctx context.Context, arg string, o shipOptions) (err error) {
	if err := checkSecretFlags(arg, o.secrets); err != nil {
		return err
	}
	want, err := a.readShipOverrides(o)
	if err != nil {
		return err
	}
	t := shipment{}
	// Close the store before waiting for the replicas: other form processes may need it.
	err = a.withStore(ctx, func(s *store.Store) (err error) {
		t, err = a.shipFrom(ctx, s, arg, want, o)
		return err
	})
	if t.inst == "" {
		return err
	}
	// The instance exists, even if the wait fails.
	if err == nil {
		err = a.followShipment(ctx, t, o)
	}
	return errors.Join(a.answerInstance(ctx, t.conn, t.inst), err)
}

// shipAndFollow ships a pack for another command, which prints its own result. inst is "" if
// nothing was shipped.
func (a *app) shipAndFollow(ctx context.Context, pack string, o shipOptions) (inst string, err error) {
	want, err := a.readShipOverrides(o)
	if err != nil {
		return "", err
	}
	t := shipment{}
	err = a.withStore(ctx, func(s *store.Store) (err error) {
		t, err = a.shipFrom(ctx, s, pack, want, o)
		return err
	})
	if err == nil {
		err = a.followShipment(ctx, t, o)
	}
	return t.inst, err
}

// shipment is the result of a ship. inst is "" until the instance is signed.
type shipment struct {
	conn *client.Client // the caller must close it
	pack cid.Cid
	inst string
}

// shipFrom builds the pack if necessary, sends it to a node, signs the instance, and serves the
// pack until enough nodes have it.
func (a *app) shipFrom(ctx context.Context, s *store.Store, arg string, want shipOverrides, o shipOptions) (t shipment, err error) {
	draft, err := a.packToShip(ctx, s, arg, o)
	if err != nil {
		return t, err
	}
	if t.conn, err = a.connect(ctx); err != nil {
		return t, err
	}
	if t.pack, err = a.completePack(ctx, t.conn, s, draft, o); err != nil {
		return t, err
	}
	root, err := s.Pack(ctx, t.pack)
	if err != nil {
		return t, fmt.Errorf("pack %s: %w", t.pack, err)
	}
	packer.WarnCredentials(ctx, root)
	own, err := a.ownSSHKey()
	if err != nil {
		return t, err
	}
	want.sshKeys = want.authorizedKeys(own)
	disk, err := a.chooseDisk(ctx, t.conn, s, t.pack, root, o)
	if err != nil {
		return t, err
	}
	t.pack = disk.pack
	if err := t.conn.PushPack(ctx, t.pack); err != nil {
		return t, err
	}
	if t.inst, err = a.signShip(ctx, t.conn, t.pack, root, want, disk, o); err != nil {
		return t, err
	}
	a.p.Note("shipped: %s", t.inst)
	var keeper *client.SecretDelivery
	if client.CountSecrets(want.secrets) > 0 {
		keeper = t.conn.NewSecretDelivery()
	}
	return t, t.conn.ServeUntilStored(ctx, t.pack, t.inst, keeper, o.hold)
}

// signShip signs and submits the instance's statements.
func (a *app) signShip(ctx context.Context, c *client.Client, id cid.Cid, root *store.Root, want shipOverrides, disk diskChoice, o shipOptions) (string, error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return "", err
	}
	name := o.instanceNameFor(root)
	old, err := findUpdateTarget(au.Instances(), o.id, name)
	if err != nil {
		return "", err
	}
	current, _ := client.FindSpec(au, old)
	voters, err := a.chooseVoters(ctx, c, want.voters, root.Run.Partition, name, current.Voters)
	if err != nil {
		return "", err
	}
	var raws [][]byte
	fresh := old == ""
	if disk.note != "" && o.swap == nil {
		a.p.Note("%s", disk.note)
	}
	if disk.mixesFiles {
		a.warnMixed(name, "the new pack", "to be safe, export the data, ship with --new-disk, and import the data again")
	}
	replicas := 0
	if fresh {
		var spec crdt.Spec
		want.apply(&spec, id, root, false)
		spec.Name, spec.Voters, spec.Operators = name, voters, o.nodes
		disk.apply(&spec)
		replicas = spec.Replicas
		old, raws, err = au.Create(spec)
	} else if o.swap != nil {
		if raws, err = o.swap.sign(au, old, disk); errors.Is(err, client.ErrOvertaken) {
			return "", err
		}
		a.p.Note("updating %s (%s)", name, old)
	} else {
		have := au.Secrets(old)
		if len(o.secrets.envFiles) > 0 {
			c.NoteKeptVariables(ctx, name, have, want.secrets)
		}
		restart, kerr := c.ChangesVariables(have, want.secrets)
		if kerr != nil {
			return "", kerr
		}
		raws, err = au.Set(old, func(s *crdt.Spec) {
			if restart {
				s.Restart++
			}
			before := *s
			want.apply(s, id, root, true)
			if o.inPlace {
				s.Phase, s.Replicas = before.Phase, cmp.Or(want.replicas, before.Replicas)
				if !o.given("ssh-key") {
					s.SSHKeys = before.SSHKeys
				}
			}
			s.Voters = voters
			disk.apply(s)
			replicas = s.Replicas
		})
		a.p.Note("updating %s (%s)", name, old)
	}
	if err != nil {
		return "", client.ExplainSignError("sign "+name, name, err)
	}
	secrets, err := c.SignSecrets(ctx, au, old, fresh, want.secrets)
	if err != nil {
		return "", client.ExplainSignError("sign the secrets of "+name, name, err)
	}
	a.noteReplicas(o.swap != nil || want.replicas > 0 || root.Run.Replicas > 0, replicas)
	// Submit both together, so that no node has the change without its secrets for long. For a
	// running instance the secrets go first, because the change may restart it to pick them up.
	if fresh {
		raws = append(raws, secrets...)
	} else {
		raws = append(secrets, raws...)
	}
	if len(raws) == 0 {
		a.p.Note("%s is already up to date", name)
		return old, nil
	}
	if _, err := c.API().Submit(ctx, raws); err != nil {
		return "", err
	}
	return old, nil
}

func (o *shipOptions) instanceNameFor(root *store.Root) string {
	return cmp.Or(o.name, root.Name)
}

// findUpdateTarget returns the ID of the instance that a ship updates, or "" if there is none.
func findUpdateTarget(mine []crdt.Spec, id, name string) (string, error) {
	var found []crdt.Spec
	for _, s := range mine {
		if id != "" && s.ID == id || id == "" && s.Name == name {
			found = append(found, s)
		}
	}
	switch len(found) {
	case 0:
		if id != "" {
			return "", usererr.Errorf(api.ExitNotFound, "instance %s is deleted", id)
		}
		return "", nil
	case 1:
		return found[0].ID, nil
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%d of your instances are called %q:", len(found), name)
	for _, s := range found {
		b.WriteString("\n  " + s.ID)
	}
	return "", usererr.Errorf(api.ExitUsage, "%s", b.String()).
		Hint("to update one, pass its ID and the pack to form manage update").Hint("or create another instance with --name")
}

func (a *app) answerInstance(ctx context.Context, c *client.Client, inst string) error {
	// The wait may have used up the timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	if !a.p.JSON {
		a.notePublicURLs(ctx, c, inst)
		return a.p.PrintResult(nil, func(w io.Writer) { fmt.Fprintln(w, inst) })
	}
	i, err := c.API().Instance(ctx, inst)
	if err != nil {
		return err
	}
	return a.p.PrintResult(i, func(io.Writer) {})
}

// followShipment waits for the replicas with --wait, and otherwise warns about any shortage.
func (a *app) followShipment(ctx context.Context, t shipment, o shipOptions) error {
	if o.wait != "" {
		return t.conn.WaitReady(ctx, t.inst, client.Ready{Pack: t.pack.String(), All: o.wait == waitAll, Within: o.readyWithin})
	}
	return t.conn.WarnShortage(ctx, t.inst)
}
