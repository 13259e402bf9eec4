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

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

const (
	// defaultReplicas is how many run when neither the user nor the Formfile
	// says (CONTRACT, Shipping).
	defaultReplicas = 2
	// defaultHold is how long form stays for the swarm to hold a pack.
	defaultHold = 3 * time.Minute
	waitReady   = "ready"
	waitAll     = "all"
)

type shipOptions struct {
	buildOptions
	name     string
	replicas int
	to       []string
	wait     string
	hold     time.Duration
	sshKeys  []string
	env      []string
	labels   []string
	region   string
	voters   string
	secrets  secretFlags
	keepDisk bool
	newDisk  bool
	reset    bool           // drop the overrides of earlier ships
	swap     *packSwap      // of form commit; nil: an ordinary ship
	deadline *readyDeadline // of form commit too
	nodes    []stmt.Key     // that alone may run it; none: any

	update  bool              // manage update: the instance exists and keeps its name
	inPlace bool              // manage update without a pack: only what the flags name changes
	id      string            // of the instance to update, or ""
	given   func(string) bool // whether a flag was given
}

func (o *shipOptions) addFlags(f *pflag.FlagSet) {
	o.buildOptions.addFlags(f)
	if !o.update {
		f.StringVar(&o.name, "name", "", "name of the instance (default: the pack's)")
		f.StringArrayVar(&o.to, "to", nil, "peer to ship to: a multiaddr or a ticket (repeatable; as --peer)")
		o.secrets.addFlags(f)
	}
	f.IntVar(&o.replicas, "replicas", 0, "how many replicas to run (default: the Formfile's, else 2, or 1 with a VOLUME)")
	f.BoolVar(&o.keepDisk, "keep-disk", false, "keep the disks of the replicas, though the pack has other files; not for databases that the pack begins")
	f.BoolVar(&o.newDisk, "new-disk", false, "begin with empty disks; the present ones can come back for a week, with their pack")
	f.BoolVar(&o.reset, "reset", false, "drop --memory, --volume, --command and the like of earlier ships, which an update otherwise keeps")
	f.StringVar(&o.wait, "wait", "", "stay until it is ready; --wait=all: until every replica is")
	f.Lookup("wait").NoOptDefVal = waitReady
	f.DurationVar(&o.hold, "hold", defaultHold, "how long to stay for enough peers to hold the pack")
	f.StringArrayVar(&o.sshKeys, "ssh-key", nil, "SSH public key, or a file of them, to let in beside the kit's, and nobody else (repeatable)")
	f.StringArrayVarP(&o.env, "env", "e", nil, "K=V for the entrypoint, K- to take it back; readable by members, so no secrets (repeatable)")
	f.StringVar(&o.region, "region", "", "run only on nodes of this region (empty: of any)")
	f.StringVar(&o.voters, "voters", "auto", "who votes when PARTITION is stop-minority or fence: nodes (an odd number, comma-separated), how many, or auto (3)")
	f.StringArrayVar(&o.labels, "label", nil, "K=V that a node must have to run it, K- to take it back (repeatable)")
}

func newShip(a *app) *cobra.Command {
	var o shipOptions
	c := &cobra.Command{
		Use: "ship [CID|DIR|IMAGE|FILE.tar|-]", Short: "build if need be, and run a pack on the swarm",
		Long: `Ships a pack to the swarm and prints the instance's ID as the last line. A folder
(default .) is built first. A name of yours that runs already is updated: the
same ID, the next generation; --name makes a second instance.

A folder is built by its Formfile, or else by its Dockerfile. A container image runs
as it is: from a registry, from a file that docker save wrote, from an OCI layout, or
from standard input (-). An image needs its tag or its registry, as in acme/web:latest,
unless it is a well-known one such as nginx. Folders and packs here win over images.

--memory, --cpus, --disk, --expose, --public, --volume, --command and --entrypoint
override the image or the Formfile, and updates keep them until --reset. Another
command runs without the original ports and health check, unless --expose or --public
names such a port.

An update keeps the disks of the replicas as long as the files of the pack are the
same: MEM, DISK, ENV, EXPOSE, USER, ENTRYPOINT and the like may change. With other
files the replicas begin with empty disks. Their nodes keep the old ones for a week:
form manage disk restore brings them back, together with the pack they ran with.

--keep-disk has the new pack run with the old disks. Files that the replicas have
changed then stay as they are, and all others are the new pack's. That suits an app
that made its data itself. A database whose first data are in the pack may end up
mixed: export its data, ship with --new-disk, and import them there.

form stays until enough peers hold the pack, then nothing here is needed any
more. --wait stays until a replica is ready and every eligible node is used,
--wait=all until every replica is ready.

--secret gives it a secret before it starts, as form secret set does later. form
then stays too until nodes have taken replicas, and encrypts it to them. Values
come from files or standard input, and never from the command line.`,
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
			arg := "."
			if len(args) == 1 {
				arg = args[0]
			}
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
	want, err := a.readWishes(o)
	if err != nil {
		return err
	}
	t := shipped{}
	// Other forms of this user wait for the store: it is given back before the
	// replicas are waited for.
	err = a.withStore(ctx, func(s *store.Store) (err error) {
		t, err = a.shipFrom(ctx, s, arg, want, o)
		return err
	})
	if t.conn != nil {
		defer closing(t.conn, &err)
	}
	if t.inst == "" {
		return err
	}
	// The instance is there, whatever became of the waiting.
	if err == nil {
		err = a.follow(ctx, t, o)
	}
	return errors.Join(a.answerInstance(ctx, t.conn, t.inst), err)
}

// shipAndFollow ships a pack for another command, which answers by itself. inst is "" where
// nothing was shipped.
func (a *app) shipAndFollow(ctx context.Context, pack string, o shipOptions) (inst string, err error) {
	want, err := a.readWishes(o)
	if err != nil {
		return "", err
	}
	t := shipped{}
	err = a.withStore(ctx, func(s *store.Store) (err error) {
		t, err = a.shipFrom(ctx, s, pack, want, o)
		return err
	})
	if t.conn != nil {
		defer closing(t.conn, &err)
	}
	if err == nil {
		err = a.follow(ctx, t, o)
	}
	return t.inst, err
}

// shipped is a pack that is an instance by now; inst is "" before.
type shipped struct {
	conn *swarm.Conn // open, to be closed by whom this is given
	pack cid.Cid
	inst string
}

// shipFrom builds if need be, hands the pack over, signs the instance, and
// serves the pack for as long as that is needed.
func (a *app) shipFrom(ctx context.Context, s *store.Store, arg string, want wishes, o shipOptions) (t shipped, err error) {
	draft, err := a.packToShip(ctx, s, arg, o)
	if err != nil {
		return t, err
	}
	if t.conn, err = a.connect(ctx, s); err != nil {
		return t, err
	}
	if t.pack, err = a.completePack(ctx, t.conn, s, draft, o); err != nil {
		return t, err
	}
	root, err := s.Pack(ctx, t.pack)
	if err != nil {
		return t, fmt.Errorf("pack %s: %w", t.pack, err)
	}
	a.warnSecrets(root)
	own, err := a.ownSSHKey()
	if err != nil {
		return t, err
	}
	want.sshKeys = want.authorised(own)
	disk, err := a.chooseDisk(ctx, t.conn, s, t.pack, root, o)
	if err != nil {
		return t, err
	}
	t.pack = disk.pack
	if err := a.hand(ctx, t.conn, t.pack); err != nil {
		return t, err
	}
	if t.inst, err = a.signShip(ctx, t.conn, t.pack, root, want, disk, o); err != nil {
		return t, err
	}
	a.p.Note("shipped: %s", t.inst)
	var keeper *secretKeeper
	if countSecrets(want.secrets) > 0 {
		keeper = &secretKeeper{a: a, conn: t.conn}
	}
	return t, a.stayUntilHeld(ctx, t.conn, t.pack, t.inst, keeper, o.hold)
}

// signShip signs the instance and hands the statements in.
func (a *app) signShip(ctx context.Context, c *swarm.Conn, id cid.Cid, root *store.Root, want wishes, disk diskChoice, o shipOptions) (string, error) {
	au, err := a.author(ctx, c)
	if err != nil {
		return "", err
	}
	name := o.nameOf(root)
	old, err := existing(au.Instances(), o.id, name)
	if err != nil {
		return "", err
	}
	voters, err := a.voters(ctx, c, want.voters, root.Run.Partition, name, votersOf(au.Instances(), old))
	if err != nil {
		return "", err
	}
	var raws [][]byte
	fresh := old == ""
	if disk.says != "" && o.swap == nil {
		a.p.Note("%s", disk.says)
	}
	if disk.mix {
		a.warnMixed(name, "the new pack's", "to be safe, export its data first, ship with --new-disk, and import them there")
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
		if raws, err = o.swap.sign(au, old, disk); errors.Is(err, errOvertaken) {
			return "", err
		}
		a.p.Note("updating %s (%s)", name, old)
	} else {
		have := au.Secrets(old)
		if len(o.secrets.envFiles) > 0 {
			a.noteLeftOver(name, have, want.secrets)
		}
		restart, kerr := a.newVariables(have, want.secrets)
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
		return "", cannotSign("sign "+name, name, err)
	}
	secrets, err := a.signSecrets(ctx, c, au, old, fresh, want.secrets)
	if err != nil {
		return "", cannotSign("sign the secrets of "+name, name, err)
	}
	a.noteReplicas(o.swap != nil || want.replicas > 0 || root.Run.Replicas > 0, replicas)
	// Together, so that no node knows the change without its secrets for long; and
	// secrets of an instance that runs first, as it may start again for them.
	if fresh {
		raws = append(raws, secrets...)
	} else {
		raws = append(secrets, raws...)
	}
	if len(raws) == 0 {
		a.p.Note("%s runs exactly this already", name)
		return old, nil
	}
	if _, err := c.API().Submit(ctx, raws); err != nil {
		return "", err
	}
	return old, nil
}

// nameOf is what the instance of a pack is called.
func (o *shipOptions) nameOf(root *store.Root) string {
	if o.name != "" {
		return o.name
	}
	return root.Name
}

// existing is the ID of the instance that a ship updates, or "".
func existing(mine []crdt.Spec, id, name string) (string, error) {
	var found []crdt.Spec
	for _, s := range mine {
		if id != "" && s.ID == id || id == "" && s.Name == name {
			found = append(found, s)
		}
	}
	switch len(found) {
	case 0:
		if id != "" {
			return "", cli.Errorf(api.ExitNotFound, "instance %s is deleted", id)
		}
		return "", nil
	case 1:
		return found[0].ID, nil
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%d instances of yours are called %q:", len(found), name)
	for _, s := range found {
		b.WriteString("\n  " + s.ID)
	}
	return "", cli.Errorf(api.ExitUsage, "%s", b.String()).
		Hint("update one: form manage update ID CID").Hint("or make another: --name NAME")
}

func (a *app) answerInstance(ctx context.Context, c *swarm.Conn, inst string) error {
	// The wait may have used all the time there was.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	if !a.p.JSON {
		a.notePublic(ctx, c, inst)
		return a.p.Answer(nil, func(w io.Writer) { fmt.Fprintln(w, inst) })
	}
	i, err := c.API().Instance(ctx, inst)
	if err != nil {
		return err
	}
	return a.p.Answer(i, func(io.Writer) {})
}
