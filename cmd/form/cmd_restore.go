package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/backup"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

type restoreOptions struct {
	name    string
	env     []string
	deleted string // the instance to restore
	check   bool   // only verify the file
	yes     bool
	command string // the command line that resumes this restore; "" means form restore
}

func newRestoreCommand(a *app) *cobra.Command {
	var o restoreOptions
	c := &cobra.Command{
		Use: "restore FILE | --deleted INSTANCE", Short: "restore a backup or a deleted instance",
		Long: `Restores a file that form backup wrote. If you have no instance of that name, the command first
ships the pack from the backup. An existing instance keeps its pack and gets only the volumes.
A backup contains no secrets: an existing instance keeps its own, and a new one has none.

The replica restarts with the restored volumes, and their previous content becomes a
checkpoint. The node needs space for both, and briefly for a second copy of the backup. If the
command is interrupted, run it again to resume.

--deleted needs no file, because nodes keep the volumes of a deleted instance for a week. The
instance returns with its pack and volumes, but without its secrets and settings.`,
		Example: `  form restore db.backup
  form restore db.backup --name db-copy
  form restore --deleted db`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.deleted != "" {
				if len(args) > 0 {
					return usererr.Errorf(api.ExitUsage, "--deleted takes no file").Hint("form restore --deleted %s", o.deleted)
				}
				return a.runRestoreDeleted(cmd.Context(), o.deleted, o.name)
			}
			if err := argsBetween(1, 1, "one FILE, or -")(cmd, args); err != nil {
				return err
			}
			return a.runRestore(cmd.Context(), args[0], o)
		},
	}
	c.Flags().StringVar(&o.deleted, "deleted", "", "restore this INSTANCE or INSTANCE/N, deleted within the last week")
	addEnvFlag(c, &o.env)
	c.Flags().BoolVar(&o.check, "check", false, "only check that FILE is complete and undamaged")
	c.Flags().StringVar(&o.name, "name", "", "name of the instance, or NAME/N for another replica (default: as in the backup)")
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask before replacing volumes; without a terminal, form never asks")
	return c
}

func (a *app) runRestore(ctx context.Context, file string, o restoreOptions) error {
	in := a.stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		in = f
	}
	return a.restoreFrom(ctx, in, file, o)
}

// restoreFrom restores the backup read from in. file names it in messages.
func (a *app) restoreFrom(ctx context.Context, in io.Reader, file string, o restoreOptions) error {
	key, err := a.openKey()
	if err != nil {
		return err
	}
	// Verify the whole backup first, so that a damaged one changes nothing.
	if again, ok := in.(io.Seeker); ok && file != "-" || o.check {
		m, err := backup.Check(in, key)
		if err != nil {
			return explainBackupError(file, err)
		}
		if o.check {
			return a.p.PrintResult(m, func(w io.Writer) {
				fmt.Fprintf(w, "%s is intact: %s, from %s\n", file, m.Name, m.Made.Local().Format(time.DateTime))
			})
		}
		if _, err := again.Seek(0, io.SeekStart); err != nil {
			return err
		}
	}
	b, err := backup.Open(in, key)
	if err != nil {
		return explainBackupError(file, err)
	}
	o.name = cmp.Or(o.name, b.Manifest.Name)
	h, err := client.ParseRef(o.name)
	if err != nil {
		return err
	}
	if err := a.importBackupPack(ctx, b); err != nil {
		return err
	}
	if o.command == "" {
		o.command = phrase.CommandLine("form", "restore", file)
		if o.name != b.Manifest.Name {
			o.command = phrase.CommandLine("form", "restore", file, "--name", o.name)
		}
	}
	if err := a.prepareRestoreTarget(ctx, b.Manifest, h, o); err != nil {
		return err
	}
	return a.withInstance(ctx, o.name, func(c *client.Client, i api.Instance, h client.Ref) error {
		if h.Slot < 0 {
			h.Slot = min(b.Manifest.Slot, i.Desired.Replicas-1)
		}
		if i, err = a.unblockReplica(ctx, c, i, h.Slot); err != nil {
			return err
		}
		return a.restoreVolumes(ctx, c, i, h, b)
	})
}

func addEnvFlag(c *cobra.Command, env *[]string) {
	c.Flags().StringArrayVarP(env, "env", "e", nil, "change a variable of a new instance: K=V to set it, K- to remove it (repeatable)")
}

func explainBackupError(file string, err error) error {
	if errors.Is(err, backup.ErrWrongOwner) {
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", file, err).Hint("use the key that made the backup: restore it with form key import, or set FORM_CONFIG to its kit")
	}
	return usererr.Errorf(api.ExitUsage, "%s: %w; nothing was changed", file, err).Hint("the file may be truncated; check its size, or use another backup")
}

func (a *app) importBackupPack(ctx context.Context, b *backup.File) error {
	car, err := b.Pack()
	if err != nil {
		return err
	}
	return a.withStore(ctx, func(s *store.Store) error {
		id, err := s.Import(ctx, car)
		if err == nil && id.String() != b.Manifest.Pack {
			err = fmt.Errorf("the backup contains pack %s, but its manifest names %s", id, b.Manifest.Pack)
		}
		return err
	})
}

// prepareRestoreTarget ships an instance to receive the volumes. If one exists, it asks for
// confirmation instead.
func (a *app) prepareRestoreTarget(ctx context.Context, m backup.Manifest, h client.Ref, opts restoreOptions) (err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	i, _, err := c.Find(ctx, h)
	_, waits := pendingRestoreOf(i)
	switch {
	case err == nil && waits: // the command was interrupted
		return a.shipWithoutVolumes(ctx, i.Pack, shipOptions{name: i.Name}, pendingRestore{command: opts.command})
	case err == nil:
		if err := a.checkVolumesMatch(ctx, i, m.Pack); err != nil {
			return err
		}
		ok, err := a.confirm(ctx, fmt.Sprintf("Replace the volumes of %s with the backup from %s?", i.Name, m.Made.Local().Format(time.DateTime)), "Replace", "Keep", opts.yes)
		if err == nil && !ok {
			err = usererr.ExitStatus(api.ExitOK)
		}
		return err
	case client.ExitCode(err) != api.ExitNotFound:
		return err
	}
	o := shipOptions{name: h.Name, replicas: m.Replicas}
	for k, v := range m.Env {
		if !slices.ContainsFunc(opts.env, func(w string) bool { return w == k+"-" || strings.HasPrefix(w, k+"=") }) {
			o.env = append(o.env, k+"="+v)
		}
	}
	for _, w := range opts.env {
		if strings.Contains(w, "=") {
			o.env = append(o.env, w)
		}
	}
	slices.Sort(o.env)
	return a.shipWithoutVolumes(ctx, m.Pack, o, pendingRestore{command: opts.command})
}

// shipWithoutVolumes ships a pack whose app starts only after markVolumesFilled, and waits until
// the VMs are up.
func (a *app) shipWithoutVolumes(ctx context.Context, pack string, o shipOptions, by pendingRestore) error {
	packID, err := cid.Decode(pack)
	if err != nil {
		return err
	}
	r := client.ShipRequest{Pack: packID, Name: o.name, Nodes: o.nodes, Settings: client.Settings{Replicas: o.replicas}}
	if r.Env, err = client.ParseEdits("--env", append(o.env, by.env()...)); err != nil {
		return err
	}
	done, err := a.client.Ship(ctx, r)
	id := done.ID
	if err == nil {
		err = a.client.WarnShortage(ctx, id)
	}
	if err != nil {
		return err
	}
	a.p.Note("%s starts its app once its volumes are restored; if this command is interrupted, run it again", o.name)
	report := a.client.NewReporter(ctx, "waiting")
	defer report.Done()
	_, err = a.client.Wait(ctx, id, func(w *client.Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		if w.HasFailed(i) {
			return false, usererr.Errorf(api.ExitFailed, "%s", client.StatusText(i)).Hint("to see why: form manage explain %s", i.Name)
		}
		return allVMsUp(i), nil
	})
	return err
}

// allVMsUp reports whether every replica has a VM that accepts commands.
func allVMsUp(i api.Instance) bool {
	up := map[int]bool{}
	for _, r := range i.Replicas {
		if r.Live != "dead" && (r.Ready || strings.Contains(r.Reason, guest.ReasonRestoringVolumes)) { // older nodes start the app at once
			up[r.Slot] = true
		}
	}
	return len(up) >= i.Desired.Replicas
}

// restoreVolumes restarts a replica with the backup's volumes.
func (a *app) restoreVolumes(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, b *backup.File) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	task := a.p.Start(fmt.Sprintf("writing the volumes of %s/%d", i.Name, h.Slot))
	defer task.Done()
	r, err := a.volumeReplica(i, h.Slot)
	if e := (*usererr.Error)(nil); errors.As(err, &e) && r.Live == "dead" {
		return e.Hint("if the node is lost for good, give up its volumes and then restore again: form node forget %s", r.Node)
	}
	if err != nil {
		return err
	}
	made := ""
	if b.Manifest.Version == backup.VersionDisk {
		made, err = a.sendDisk(ctx, c, i, r, b)
	} else {
		err = a.sendFiles(ctx, c, i, h, r, b)
	}
	if err == nil {
		err = a.checkStillPending(ctx, c, i)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("the volumes of %s are unchanged: %w", i.Name, ctx.Err())
	}
	signCtx, cancel := uninterruptible(ctx)
	defer cancel()
	if err == nil && made != "" {
		if err = c.RequestCheckpoint(signCtx, i, r, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: made}); err != nil {
			err = errors.Join(err, c.RequestCheckpoint(signCtx, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: made}))
		}
	}
	if err != nil {
		e := usererr.Errorf(client.ExitCode(err), "the volumes of %s are unchanged: %w", i.Name, err)
		if e.Code == api.ExitNotFound { // the node has no VM for the replica yet
			return e.Hint("run the command again once the replica has started; to see what it waits for: form manage explain %s", i.Name)
		}
		return e.Hint("to check their sizes: form manage disk ls %s", i.Name)
	}
	task.Done()
	_, isNew := pendingRestoreOf(i)
	if isNew {
		a.noteNoSecrets(ctx, c, i)
	}
	if err := c.Change(signCtx, i, markVolumesFilled); err != nil {
		return usererr.Errorf(client.ExitCode(err), "restart %s with its new volumes: %w", i.Name, err).Hint("run the same command again")
	}
	if err := c.WaitReady(ctx, i.ID, client.Ready{Pack: i.Pack, All: true}); err != nil {
		a.noteRestoreContinues(ctx, i, err)
		return err
	}
	if made != "" { // its data is in the volumes now
		if err := c.RequestCheckpoint(ctx, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: made}); err != nil {
			return err
		}
	}
	if !isNew {
		a.p.Note("the previous volumes are saved as a checkpoint: form checkpoint ls %s", i.Name)
	}
	return a.answerChange(i, "restored from "+b.Manifest.Made.Local().Format(time.DateTime))
}

// restoredPrefix starts the name of each checkpoint that is made from a backup.
const restoredPrefix = "restored-"

// dropRestored deletes the checkpoints that interrupted restores left behind.
func (a *app) dropRestored(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) error {
	list, err := c.DisksOn(ctx, r.Node, i.ID)
	if err != nil {
		return err
	}
	for _, d := range list {
		if d.State != api.DiskCheckpoint || d.Slot != r.Slot || !strings.HasPrefix(d.Name, restoredPrefix) || d.Since == nil || time.Since(*d.Since) < signTimeout {
			continue
		}
		// The node refuses if another restore is about to use the checkpoint, which is fine.
		_ = c.RequestCheckpoint(ctx, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name})
	}
	return ctx.Err()
}

// sendDisk uploads the backup's disk as a checkpoint, and returns the checkpoint's name.
func (a *app) sendDisk(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, b *backup.File) (name string, err error) {
	if err := a.dropRestored(ctx, c, i, r); err != nil {
		return "", err
	}
	name = restoredPrefix + time.Now().UTC().Format("20060102-150405") + "-" + strings.ToLower(rand.Text()[:4])
	to, err := c.Volumes(ctx, r.Node, api.VolumesRequest{Instance: i.ID, Slot: r.Slot, Checkpoint: name, Receive: true, Why: "form restore"})
	if err != nil {
		return "", err
	}
	defer to.Close() // the node's reply confirms the upload
	stop := context.AfterFunc(ctx, func() { to.Close() })
	defer stop()
	sent := make(chan error, 1)
	go func() {
		err := b.Disk(to)
		if w, ok := to.(interface{ CloseWrite() error }); ok && err == nil {
			err = w.CloseWrite()
		}
		if errors.Is(err, backup.ErrDamaged) {
			to.Close() // the node must not wait for the rest
		}
		sent <- err
	}()
	var reply api.VolumesReply
	err = api.ReadHeader(to, &reply) // the node may reply before everything is sent
	if err == nil {
		err = reply.Err()
	}
	if err != nil {
		to.Close()
		if e := <-sent; errors.Is(e, backup.ErrDamaged) {
			err = e
		}
		return "", err
	}
	// The node has the whole disk, but the rest of the backup may be damaged.
	if err := <-sent; errors.Is(err, backup.ErrDamaged) {
		return "", err
	}
	return name, nil
}

// sendFiles sends the files of a version 1 backup to the guest. They replace the current files at
// its next start.
func (a *app) sendFiles(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, r api.Replica, b *backup.File) error {
	in, out := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		buffered := bufio.NewWriterSize(out, 64<<10) // batches headers and small files
		err := b.Volumes(buffered)
		if err == nil {
			err = buffered.Flush()
		}
		out.CloseWithError(err)
		sent <- err
	}()
	err := c.RunInGuest(ctx, i, h, guest.ExecRequest{Argv: guest.WriteVolumesCommand()}, in, io.Discard)
	in.CloseWithError(errors.New("the guest has stopped reading"))
	if e := <-sent; err == nil {
		err = e // the backup is damaged
	}
	if err != nil {
		return err
	}
	kept := "before-restore-" + time.Now().UTC().Format("20060102-150405")
	if err := c.RequestCheckpoint(ctx, i, r, api.CheckpointRequest{Verb: api.CheckpointTake, Name: kept, Why: "saved before form restore"}); err != nil {
		return err
	}
	return c.RunInGuest(ctx, i, h, guest.ExecRequest{Argv: guest.AcceptVolumesCommand()}, nil, io.Discard)
}
