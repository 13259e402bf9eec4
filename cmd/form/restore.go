package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/backup"
	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

type restoreOptions struct {
	name    string
	env     []string
	deleted string // an instance
	check   bool   // only look whether the file is whole
	yes     bool
	command string // that does this; empty: form restore
}

func newRestore(a *app) *cobra.Command {
	var o restoreOptions
	c := &cobra.Command{
		Use: "restore FILE | --deleted INSTANCE", Short: "bring a backup or a deleted instance back",
		Long: `Brings back what form backup has written. Where you have no instance of the name, it
ships the pack of the backup first. One that is there keeps its pack, and gets the
volumes alone.

The replica starts again with the volumes of the backup. Their former content becomes a
checkpoint. The node needs room for both, and for a moment for the backup twice.

If it is interrupted, run the same command again: it goes on.

With --deleted it needs no file: nodes keep the volumes of a deleted instance for a week.
It comes back with its pack and volumes, without its secrets and settings.`,
		Example: `  form restore db.backup
  form restore db.backup --name db-copy
  form restore --deleted db`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.deleted != "" {
				if len(args) > 0 {
					return cli.Errorf(api.ExitUsage, "--deleted takes no file").Hint("form restore --deleted %s", o.deleted)
				}
				return a.runRestoreDeleted(cmd.Context(), o.deleted, o.name)
			}
			if err := argsBetween(1, 1, "one FILE, or -")(cmd, args); err != nil {
				return err
			}
			return a.runRestore(cmd.Context(), args[0], o)
		},
	}
	c.Flags().StringVar(&o.deleted, "deleted", "", "INSTANCE, or INSTANCE/N, that was deleted within the last week")
	addEnvFlag(c, &o.env)
	c.Flags().BoolVar(&o.check, "check", false, "only look whether FILE is whole")
	c.Flags().StringVar(&o.name, "name", "", "name of the instance, or NAME/N for another replica (default: as in the backup)")
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask before volumes are replaced; scripts are never asked")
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

// restoreFrom restores the backup that in has; file is its name.
func (a *app) restoreFrom(ctx context.Context, in io.Reader, file string, o restoreOptions) error {
	key, err := a.key()
	if err != nil {
		return err
	}
	// It is read to its end first, so that a damaged one changes nothing.
	if again, ok := in.(io.Seeker); ok && file != "-" || o.check {
		m, err := backup.Check(in, key)
		if err != nil {
			return backupProblem(file, err)
		}
		if o.check {
			return a.p.Answer(m, func(w io.Writer) {
				fmt.Fprintf(w, "%s is whole: %s of %s\n", file, m.Name, m.Made.Local().Format(time.DateTime))
			})
		}
		if _, err := again.Seek(0, io.SeekStart); err != nil {
			return err
		}
	}
	b, err := backup.Open(in, key)
	if err != nil {
		return backupProblem(file, err)
	}
	if o.name == "" {
		o.name = b.Manifest.Name
	}
	h, err := parseHost(o.name)
	if err != nil {
		return err
	}
	if err := a.takePackOf(ctx, b); err != nil {
		return err
	}
	if o.command == "" {
		o.command = commandLine("form", "restore", file)
		if o.name != b.Manifest.Name {
			o.command = commandLine("form", "restore", file, "--name", o.name)
		}
	}
	if err := a.instanceFor(ctx, b.Manifest, h, o); err != nil {
		return err
	}
	return a.withInstance(ctx, o.name, func(c *swarm.Conn, i api.Instance, h host) error {
		if h.slot < 0 {
			h.slot = min(b.Manifest.Slot, i.Desired.Replicas-1)
		}
		return a.restore(ctx, c, i, h, b)
	})
}

func addEnvFlag(c *cobra.Command, env *[]string) {
	c.Flags().StringArrayVarP(env, "env", "e", nil, "K=V for a new instance in the place of the former value, K- to leave it out (repeatable)")
}

func backupProblem(file string, err error) error {
	if errors.Is(err, backup.ErrForeign) {
		return cli.Errorf(api.ExitNotAllowed, "%s: %w", file, err).Hint("use the kit that made it: form key import, or FORM_CONFIG")
	}
	return cli.Errorf(api.ExitUsage, "%s: %w; nothing was changed", file, err).Hint("it may be cut off: compare its size, or take another backup")
}

// takePackOf brings the backup's pack into this user's store.
func (a *app) takePackOf(ctx context.Context, b *backup.File) error {
	car, err := b.Pack()
	if err != nil {
		return err
	}
	return a.withStore(ctx, func(s *store.Store) error {
		id, err := s.Import(ctx, car)
		if err == nil && id.String() != b.Manifest.Pack {
			err = fmt.Errorf("the backup has pack %s, and says %s", id, b.Manifest.Pack)
		}
		return err
	})
}

// instanceFor has an instance run that takes the volumes. One that is there is asked for.
func (a *app) instanceFor(ctx context.Context, m backup.Manifest, h host, wish restoreOptions) (err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	i, _, err := a.find(ctx, c, h)
	err = errors.Join(err, c.Close())
	_, waits := fillerOf(i)
	switch {
	case err == nil && waits: // the command was interrupted
		return a.shipWithoutVolumes(ctx, i.Pack, shipOptions{name: i.Name}, filler{command: wish.command})
	case err == nil:
		if err := a.fitsVolumes(ctx, i, m.Pack); err != nil {
			return err
		}
		ok, err := a.confirm(ctx, fmt.Sprintf("Replace what is in the volumes of %s by the backup of %s?", i.Name, m.Made.Local().Format(time.DateTime)), "Replace", "Keep", wish.yes)
		if err == nil && !ok {
			err = cli.ExitStatus(api.ExitOK)
		}
		return err
	case a.codeOf(err) != api.ExitNotFound:
		return err
	}
	o := shipOptions{name: h.name, replicas: m.Replicas}
	for k, v := range m.Env {
		if !slices.ContainsFunc(wish.env, func(w string) bool { return w == k+"-" || strings.HasPrefix(w, k+"=") }) {
			o.env = append(o.env, k+"="+v)
		}
	}
	for _, w := range wish.env {
		if strings.Contains(w, "=") {
			o.env = append(o.env, w)
		}
	}
	slices.Sort(o.env)
	return a.shipWithoutVolumes(ctx, m.Pack, o, filler{command: wish.command})
}

// shipWithoutVolumes ships a pack whose program is to start once fillVolumes says so, and
// waits until its machine is up.
func (a *app) shipWithoutVolumes(ctx context.Context, pack string, o shipOptions, by filler) error {
	o.hold, o.given = defaultHold, func(string) bool { return false }
	o.env = append(o.env, by.env()...)
	id, err := a.shipAndFollow(ctx, pack, o)
	if err != nil {
		return err
	}
	a.p.Note("%s starts its program once its volumes are filled; should this end before, run it again", o.name)
	task := a.p.Start("waiting")
	defer task.Done()
	progress, judge := progressReporter{a: a, task: task}, failureJudge{begun: time.Now()}
	return a.withInstance(ctx, id, func(c *swarm.Conn, i api.Instance, h host) error {
		return poll(ctx, func() (done bool, err error) {
			if i, err = c.API().Instance(ctx, i.ID); err != nil {
				return false, err
			}
			progress.tell(i)
			if judge.failed(i, i.Pack, time.Now()) {
				return false, cli.Errorf(api.ExitFailed, "%s", statusText(i)).Hint("why: form manage explain %s", i.Name)
			}
			return machinesUp(i), nil
		})
	})
}

// machinesUp says whether every replica has a machine that takes commands.
func machinesUp(i api.Instance) bool {
	up := map[int]bool{}
	for _, r := range i.Replicas {
		if r.Live != "dead" && (r.Ready || strings.Contains(r.Reason, guest.VolumesRestored)) { // older nodes run the program
			up[r.Slot] = true
		}
	}
	return len(up) >= i.Desired.Replicas
}

// restore has a replica start with the backup's volumes.
func (a *app) restore(ctx context.Context, c *swarm.Conn, i api.Instance, h host, b *backup.File) error {
	if err := a.mine(i); err != nil {
		return err
	}
	task := a.p.Start(fmt.Sprintf("writing the volumes of %s/%d", i.Name, h.slot))
	defer task.Done()
	r, err := a.keeperOf(i, h.slot)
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
		err = a.stillAwaited(ctx, c, i)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("the volumes of %s stay as they were: %w", i.Name, ctx.Err())
	}
	short, cancel := unbroken(ctx)
	defer cancel()
	if err == nil && made != "" {
		if err = a.checkpoint(short, c, i, r, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: made}); err != nil {
			err = errors.Join(err, a.checkpoint(short, c, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: made}))
		}
	}
	if err != nil {
		return cli.Errorf(a.codeOf(err), "the volumes of %s stay as they were: %w", i.Name, err).
			Hint("how much room there is: form manage disk ls %s", i.Name)
	}
	task.Done()
	if err := a.sign(short, c, i, fillVolumes); err != nil {
		return cli.Errorf(a.codeOf(err), "restart %s with its new volumes: %w", i.Name, err).Hint("run the same command again")
	}
	if err := a.waitFor(ctx, c, i.ID, i.Pack, true); err != nil {
		a.goesOn(ctx, i, err)
		return err
	}
	if made != "" { // the volumes have it now
		if err := a.checkpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: made}); err != nil {
			return err
		}
	}
	a.p.Note("what was in its volumes before is a checkpoint: form checkpoint ls %s", i.Name)
	return a.changed(i, "restored from "+b.Manifest.Made.Local().Format(time.DateTime))
}

// restoredPrefix begins the names of checkpoints that are made of backups.
const restoredPrefix = "restored-"

// dropRestored deletes those of restores that were interrupted.
func (a *app) dropRestored(ctx context.Context, c *swarm.Conn, i api.Instance, r api.Replica) error {
	list, err := disksOn(ctx, c, r.Node, i.ID)
	if err != nil {
		return err
	}
	for _, d := range list {
		if d.State != api.DiskCheckpoint || d.Slot != r.Slot || !strings.HasPrefix(d.Name, restoredPrefix) || d.Since == nil || time.Since(*d.Since) < signTime {
			continue
		}
		// Another restore may be about to return to it: then it stays.
		_ = a.checkpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name})
	}
	return ctx.Err()
}

// sendDisk makes a checkpoint of the backup's disk.
func (a *app) sendDisk(ctx context.Context, c *swarm.Conn, i api.Instance, r api.Replica, b *backup.File) (name string, err error) {
	if err := a.dropRestored(ctx, c, i, r); err != nil {
		return "", err
	}
	name = restoredPrefix + time.Now().UTC().Format("20060102-150405") + "-" + strings.ToLower(rand.Text()[:4])
	to, err := c.Volumes(ctx, r.Node, api.VolumesRequest{Instance: i.ID, Slot: r.Slot, Checkpoint: name, Receive: true, Why: "form restore"})
	if err != nil {
		return "", err
	}
	defer to.Close() // the node's answer tells whether it has all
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
	err = api.ReadHeader(to, &reply) // the node may have had enough before all is sent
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
	// The node has the whole disk. The rest of the backup may be damaged.
	if err := <-sent; errors.Is(err, backup.ErrDamaged) {
		return "", err
	}
	return name, nil
}

// sendFiles gives the machine the files of a backup of the first version. They take the place
// of the present ones at its next start.
func (a *app) sendFiles(ctx context.Context, c *swarm.Conn, i api.Instance, h host, r api.Replica, b *backup.File) error {
	in, out := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		buffered := bufio.NewWriterSize(out, 64<<10) // headers and small files go together
		err := b.Volumes(buffered)
		if err == nil {
			err = buffered.Flush()
		}
		out.CloseWithError(err)
		sent <- err
	}()
	err := a.runInGuest(ctx, c, i, h, guest.ExecRequest{Argv: guest.WriteVolumes()}, in, io.Discard)
	in.CloseWithError(errors.New("the machine reads no more"))
	if e := <-sent; err == nil {
		err = e // the backup is not whole
	}
	if err != nil {
		return err
	}
	kept := "before-restore-" + time.Now().UTC().Format("20060102-150405")
	if err := a.checkpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointTake, Name: kept, Why: "what there was before a backup was restored"}); err != nil {
		return err
	}
	return a.runInGuest(ctx, c, i, h, guest.ExecRequest{Argv: guest.AcceptVolumes()}, nil, io.Discard)
}
