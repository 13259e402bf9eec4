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

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/backup"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/store"
)

type backupOptions struct {
	out    string
	to     io.Writer // if set, receives the backup; out then only names it in messages
	noBase bool
}

func newBackupCommand(a *app) *cobra.Command {
	var o backupOptions
	c := &cobra.Command{
		Use: "backup INSTANCE[/N] -o FILE", Short: "write the volumes of an instance to a file",
		Long: `Writes a replica's volumes and its pack to an encrypted file. Only your key can open the
file, so keep your recovery words somewhere else. form restore reads the file, also on
another network.

The app keeps running. The file captures one moment: a database looks as it would after
a power cut, and recovers when it starts. You can also back up a stopped instance.

The file contains neither secrets nor changes to files outside the volumes.`,
		Example: `  form backup db -o db.backup
  form backup db -o - | ssh nas 'cat >db.backup'`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runBackup(cmd.Context(), args[0], o) },
	}
	c.Flags().StringVarP(&o.out, "output", "o", "", "the file to write, or - for standard output")
	addObsoletePauseFlag(c)
	c.Flags().BoolVar(&o.noBase, "no-base", false, "omit the pack's base; form restore then needs the base to be present")
	return c
}

// addObsoletePauseFlag accepts and ignores --no-pause: a backup never pauses the app.
func addObsoletePauseFlag(c *cobra.Command) {
	c.Flags().Bool("no-pause", false, "")
	c.Flags().Lookup("no-pause").Hidden = true
}

func (a *app) runBackup(ctx context.Context, arg string, o backupOptions) error {
	if o.out == "" {
		return usererr.Errorf(api.ExitUsage, "form backup needs an output file").Hint("form backup %s -o %s.backup", arg, arg)
	}
	if info, err := os.Stat(o.out); err == nil && info.IsDir() {
		return usererr.Errorf(api.ExitUsage, "%s is a folder", o.out).Hint("form backup %s -o %s", arg, filepath.Join(o.out, strings.ReplaceAll(arg, "/", "-")+".backup"))
	}
	if o.out == "-" && cli.IsTerminal(a.stdout) {
		return usererr.Errorf(api.ExitUsage, "a backup is binary and cannot be written to a terminal").Hint("redirect standard output, or name a file with -o")
	}
	h, err := client.ParseRef(arg)
	if err != nil {
		return err
	}
	return a.withStoreAndSwarm(ctx, func(s *store.Store, c *client.Client) (err error) {
		i, h, err := c.Find(ctx, h)
		if err != nil {
			return err
		}
		if err := errors.Join(c.RequireOwner(i), client.RequireOneReplica(i, h, "backup")); err != nil {
			return err
		}
		return a.writeBackup(ctx, c, s, i, h, o)
	})
}

func (a *app) writeBackup(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, h client.Ref, o backupOptions) error {
	owner, err := a.ownerKey()
	if err != nil {
		return err
	}
	id, err := cid.Decode(i.Pack)
	if err != nil {
		return err
	}
	root, err := c.EnsurePack(ctx, s, id)
	if err != nil {
		return err
	}
	if len(root.Run.Volumes) == 0 {
		return usererr.Errorf(api.ExitFailed, "%s has no volumes to back up", i.Name).
			Hint("declare its data folders in the Formfile, for example: VOLUME /var/lib/postgresql").
			Hint("to save its software: form pack export %s -o %s.car", i.Pack, i.Name)
	}
	var opts []store.ExportOption
	if o.noBase {
		opts = append(opts, store.WithoutBase())
	}
	env := maps.Clone(i.Spec.Env)
	for _, k := range volumesVariables {
		delete(env, k)
	}
	m := backup.Manifest{Name: i.Name, Slot: max(h.Slot, 0), Made: time.Now().UTC().Truncate(time.Second), Pack: i.Pack, Env: env, Replicas: i.Desired.Replicas}
	r, err := a.volumeReplica(i, m.Slot)
	if err != nil {
		return err
	}
	task := a.p.Start("reading the volumes of " + i.Name)
	defer task.Done()
	if err := a.dropBackups(ctx, c, i, r, ""); err != nil { // left by failed backups
		return err
	}
	// The checkpoint is kept, so that the next backup copies only the changes. The random suffix
	// separates two backups that start in the same second.
	name := backupPrefix + m.Made.Format("20060102-150405") + "-" + strings.ToLower(rand.Text()[:4])
	if err := c.RequestCheckpoint(ctx, i, r, api.CheckpointRequest{Verb: api.CheckpointTake, Name: name, Why: "form backup"}); err != nil {
		return err
	}
	var size, fileSize int64
	write := func(w io.Writer) error {
		disk, err := c.Volumes(ctx, r.Node, api.VolumesRequest{Instance: i.ID, Slot: r.Slot, Checkpoint: name})
		if err != nil {
			return err
		}
		defer disk.Close() // read-only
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
		fileSize, err = writeAtomically(o.out, write)
	}
	task.Done()
	if ctx.Err() == nil && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)) {
		return usererr.Errorf(api.ExitFailed, "the connection to %s ended before the volumes of %s were read", a.nodeName(r.Node), i.Name).
			Hint("run the same command again")
	}
	if err != nil {
		return errors.Join(err, ctx.Err())
	}
	more := ""
	if o.to == nil && !o.noBase {
		more = "; the file also contains the pack's base, which --no-base omits"
	}
	if fileSize > 0 {
		more += "; in all " + phrase.Bytes(uint64(fileSize))
	}
	a.p.Note("%s: the pack and the volumes (%s) of %s, from %s%s", o.out, phrase.Bytes(uint64(size)), i.Name, m.Made.Local().Format(time.DateTime), more)
	a.noteOmittedSecrets(ctx, c, i, o.out)
	return a.dropBackups(ctx, c, i, r, name)
}

// noteOmittedSecrets names the secrets of an instance, which its backup does not contain.
func (a *app) noteOmittedSecrets(ctx context.Context, c *client.Client, i api.Instance, file string) {
	list, err := c.Secrets(ctx, i)
	if err != nil { // the backup is complete, so this is no reason to fail
		a.p.Note("%s omits any secrets of %s; to list them: form secret ls %[2]s", file, i.Name)
		return
	}
	var names []string
	for _, s := range list {
		names = append(names, s.Name)
	}
	if len(names) > 0 {
		a.p.Note("%s omits the secrets of %s: %s; keep their values elsewhere, because a new instance needs them set again", file, i.Name, strings.Join(names, ", "))
	}
}

// backupPrefix starts the name of each checkpoint that form backup creates.
const backupPrefix = "backup-"

// backupReadDelay is the longest time between creating a backup's checkpoint and reading it.
const backupReadDelay = 10 * time.Second

// volumeReplica returns the replica that has a slot's volumes. It may be stopped.
func (a *app) volumeReplica(i api.Instance, slot int) (api.Replica, error) {
	for _, r := range i.Replicas {
		if r.Slot != slot {
			continue
		}
		if r.Live == "dead" {
			return r, usererr.Errorf(api.ExitUnreachable, "the volumes of %s/%d are on node %s, which does not answer", i.Name, slot, a.nodeName(r.Node)).
				Hint("start that node again")
		}
		return r, nil
	}
	return api.Replica{}, usererr.Errorf(api.ExitNotFound, "no node runs %s/%d", i.Name, slot).Hint("form status %s", i.Name)
}

// dropBackups deletes the checkpoints of earlier backups, except the one named keep ("" means the
// latest). It also keeps very recent ones, which another backup may be about to read.
func (a *app) dropBackups(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, keep string) error {
	list, err := c.DisksOn(ctx, r.Node, i.ID)
	if err != nil {
		return err
	}
	list = slices.DeleteFunc(list, func(d api.Disk) bool {
		return d.State != api.DiskCheckpoint || d.Slot != r.Slot || !strings.HasPrefix(d.Name, backupPrefix)
	})
	if keep == "" {
		for _, d := range list {
			keep = max(keep, d.Name) // the names sort by time
		}
	}
	for _, d := range list {
		if d.Name == keep || d.Since != nil && time.Since(*d.Since) < backupReadDelay {
			continue
		}
		if err := c.RequestCheckpoint(ctx, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name}); err != nil {
			return err
		}
	}
	return nil
}
