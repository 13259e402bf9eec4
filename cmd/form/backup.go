package main

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/backup"
	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/store"
)

type backupOptions struct {
	out    string
	to     io.Writer // if set, it takes the backup, and out is its name in messages
	noBase bool
}

func newBackup(a *app) *cobra.Command {
	var o backupOptions
	c := &cobra.Command{
		Use: "backup INSTANCE[/N] -o FILE", Short: "write the volumes of an instance to a file",
		Long: `Writes what is in the volumes of a replica to a file, with the pack that it runs. Only
your key opens the file: keep the words of your kit elsewhere. form restore brings it
back, on another network too.

Its programs run on. The file has one moment of them: a database is as after a power cut,
and recovers when it starts. An instance that is stopped can be backed up too.

Secrets are not in the file, nor what is on the disk beside the volumes.`,
		Example: `  form backup db -o db.backup
  form backup db -o - | ssh nas 'cat >db.backup'`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runBackup(cmd.Context(), args[0], o) },
	}
	c.Flags().StringVarP(&o.out, "output", "o", "", "the file to write, or - for standard output")
	oldPauseFlag(c)
	c.Flags().BoolVar(&o.noBase, "no-base", false, "leave the pack's base out; restoring needs it there")
	return c
}

// oldPauseFlag takes a flag that has no meaning any more: nothing waits.
func oldPauseFlag(c *cobra.Command) {
	c.Flags().Bool("no-pause", false, "")
	c.Flags().Lookup("no-pause").Hidden = true
}

func (a *app) runBackup(ctx context.Context, arg string, o backupOptions) error {
	if o.out == "" {
		return cli.Errorf(api.ExitUsage, "backup needs a file to write").Hint("form backup %s -o %s.backup", arg, arg)
	}
	if info, err := os.Stat(o.out); err == nil && info.IsDir() {
		return cli.Errorf(api.ExitUsage, "%s is a folder", o.out).Hint("form backup %s -o %s", arg, filepath.Join(o.out, strings.ReplaceAll(arg, "/", "-")+".backup"))
	}
	if o.out == "-" && cli.IsTerminal(a.stdout) {
		return cli.Errorf(api.ExitUsage, "a backup is no text for a terminal").Hint("redirect it, or -o FILE")
	}
	h, err := parseHost(arg)
	if err != nil {
		return err
	}
	return a.withStore(ctx, func(s *store.Store) (err error) {
		c, err := a.connect(ctx, s)
		if err != nil {
			return err
		}
		defer closing(c, &err)
		i, h, err := a.find(ctx, c, h)
		if err != nil {
			return err
		}
		if err := errors.Join(a.mine(i), oneReplica(i, h, "backup")); err != nil {
			return err
		}
		return a.backup(ctx, c, s, i, h, o)
	})
}

func (a *app) backup(ctx context.Context, c *swarm.Conn, s *store.Store, i api.Instance, h host, o backupOptions) error {
	owner, err := a.owner()
	if err != nil {
		return err
	}
	id, err := cid.Decode(i.Pack)
	if err != nil {
		return err
	}
	root, err := a.localPack(ctx, c, s, id)
	if err != nil {
		return err
	}
	if len(root.Run.Volumes) == 0 {
		return cli.Errorf(api.ExitFailed, "%s has no volumes to back up", i.Name).
			Hint("name the folders of its data in the Formfile: VOLUME /var/lib/postgresql").
			Hint("its software is in its pack: form pack export %s -o %s.car", i.Pack, i.Name)
	}
	var opts []store.ExportOption
	if o.noBase {
		opts = append(opts, store.WithoutBase())
	}
	env := maps.Clone(i.Spec.Env)
	for _, k := range volumesVariables {
		delete(env, k)
	}
	m := backup.Manifest{Name: i.Name, Slot: max(h.slot, 0), Made: time.Now().UTC().Truncate(time.Second), Pack: i.Pack, Env: env, Replicas: i.Desired.Replicas}
	r, err := a.keeperOf(i, m.Slot)
	if err != nil {
		return err
	}
	task := a.p.Start("reading the volumes of " + i.Name)
	defer task.Done()
	if err := a.dropBackups(ctx, c, i, r, ""); err != nil { // of backups that failed
		return err
	}
	// The checkpoint stays: the next one has to copy only what changes from here on. Two
	// backups may begin in the same second.
	name := backupPrefix + m.Made.Format("20060102-150405") + "-" + strings.ToLower(rand.Text()[:4])
	if err := a.checkpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointTake, Name: name, Why: "form backup"}); err != nil {
		return err
	}
	var size int64
	write := func(w io.Writer) error {
		disk, err := c.Volumes(ctx, r.Node, api.VolumesRequest{Instance: i.ID, Slot: r.Slot, Checkpoint: name})
		if err != nil {
			return err
		}
		defer disk.Close() // only read
		stop := context.AfterFunc(ctx, func() { disk.Close() })
		defer stop()
		var reply api.VolumesReply
		if err := api.ReadHeader(disk, &reply); err != nil {
			return err
		}
		if err := reply.Err(); err != nil {
			return err
		}
		size = reply.Size
		return backup.Write(w, owner, m, func(w io.Writer) error { return s.Export(ctx, id, w, opts...) }, size, disk)
	}
	switch {
	case o.to != nil:
		err = write(o.to)
	case o.out == "-":
		err = write(a.stdout)
	default:
		_, err = writeWhole(o.out, write)
	}
	task.Done()
	if ctx.Err() == nil && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)) {
		return cli.Errorf(api.ExitFailed, "the connection to %s ended before the volumes of %s were read", a.node(r.Node), i.Name).
			Hint("run the same command again")
	}
	if err != nil {
		return errors.Join(err, ctx.Err())
	}
	a.p.Note("%s: %s of %s, from %s", o.out, cli.Bytes(uint64(size)), i.Name, m.Made.Local().Format(time.DateTime))
	return a.dropBackups(ctx, c, i, r, name)
}

// backupPrefix begins the names of the checkpoints that backups are made of.
const backupPrefix = "backup-"

// readSoon is within what time a backup begins to read its checkpoint.
const readSoon = 10 * time.Second

// keeperOf is the replica that has a slot's volumes; it may be stopped.
func (a *app) keeperOf(i api.Instance, slot int) (api.Replica, error) {
	for _, r := range i.Replicas {
		if r.Slot != slot {
			continue
		}
		if r.Live == "dead" {
			return r, cli.Errorf(api.ExitUnreachable, "%s/%d has its volumes on %s, which does not answer", i.Name, slot, a.node(r.Node)).
				Hint("start that node again")
		}
		return r, nil
	}
	return api.Replica{}, cli.Errorf(api.ExitNotFound, "no node runs %s/%d", i.Name, slot).Hint("form status %s", i.Name)
}

// dropBackups deletes the checkpoints of earlier backups, but for one: "" is the latest.
// Those of the last seconds stay too, as another backup may be about to read them.
func (a *app) dropBackups(ctx context.Context, c *swarm.Conn, i api.Instance, r api.Replica, but string) error {
	list, err := disksOn(ctx, c, r.Node, i.ID)
	if err != nil {
		return err
	}
	list = slices.DeleteFunc(list, func(d api.Disk) bool {
		return d.State != api.DiskCheckpoint || d.Slot != r.Slot || !strings.HasPrefix(d.Name, backupPrefix)
	})
	if but == "" {
		for _, d := range list {
			but = max(but, d.Name) // they have the time in them
		}
	}
	for _, d := range list {
		if d.Name == but || d.Since != nil && time.Since(*d.Since) < readSoon {
			continue
		}
		if err := a.checkpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name}); err != nil {
			return err
		}
	}
	return nil
}
