package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/commit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

func newCommitCommand(a *app) *cobra.Command {
	var r commit.Request
	var dryRun bool
	c := &cobra.Command{
		Use: "commit INSTANCE[/N]", Short: "make a pack from the changes in a running instance",
		Long: `Makes a new pack from an instance's current pack and the changes in one replica: packages,
files and accounts. If there are several replicas, name one, as in web/0, or give its
mesh address. The command prints the new pack's CID and updates the replicas one at a time,
each after the previous one is ready. If the first one fails, the instance returns to its
old pack. The edited replica keeps its edits, so that you can fix them and commit again.

Hosts store a pack unencrypted, and you may publish it. So files that look like credentials,
such as private keys and .env files, become secrets of the instance, and the replicas get them at
the same paths. Together they may have 96 KiB after compression.

A commit omits volumes, logs, caches, /tmp, /var/tmp and /run. It names the other edits that
it omits: passwords, access control lists (setfacl), and files that the guest writes at each
start, such as /etc/resolv.conf. --dry-run lists the files that a commit would include.

The app is paused, for at most a minute, while the changes are copied on the replica's
disk. If the disk is more than half full, the pause also covers the transfer. --no-pause
keeps the app running; in that case, stop any database by hand first.

The replicas keep their disks, as at any release. So the edited replica keeps its files also
after form rollback. If another replica has data in a file that the commit changes, the
command refuses, unless you add --keep-disk.

form ship and form up keep the commits while the image and the source are unchanged. Otherwise
they refuse, until you add --drop-commits.

If two commits run at once, one wins. The other fails but keeps its pack: form pack
history lists both, and form update switches between them.`,
		Example: `  form ssh web/0                    # apt-get install …, edit files
  form commit 10.128.0.54 --dry-run
  form commit web/0 -m "nginx with brotli"`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runCommit(cmd.Context(), args[0], r, dryRun) },
	}
	c.Flags().StringVarP(&r.Message, "message", "m", "", "description of the change, shown by form pack history")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only list the files that the pack would include")
	c.Flags().StringArrayVar(&r.Include, "include", nil, "put this file or folder into the pack even if it looks like a credential (repeatable)")
	c.Flags().BoolVar(&r.Reveal, "reveal", false, "commit a confidential instance, although its hosts can read the pack")
	c.Flags().BoolVar(&r.NoPause, "no-pause", false, "keep the app running while the changes are read")
	c.Flags().BoolVar(&r.KeepDisk, "keep-disk", false, "if another replica has stored data in a changed file, keep its version instead of refusing")
	c.Flags().DurationVar(&r.ReadyWithin, "ready-within", 0,
		"undo the commit if a replica is not ready this long after it starts (default: three times its last start-up time, at least 2m)")
	return c
}

func (a *app) runCommit(ctx context.Context, arg string, r commit.Request, dryRun bool) error {
	if err := r.Check(); err != nil {
		return err
	}
	return a.withInstance(ctx, arg, func(c *client.Client, i api.Instance, h client.Ref) error {
		r.Instance, r.Replica = i, h
		if !dryRun {
			id, err := commit.Run(ctx, c, r)
			if !id.Defined() {
				return err
			}
			return errors.Join(err, a.answerCID(id))
		}
		changes, err := commit.Preview(ctx, c, r)
		if changes.List == nil {
			return err
		}
		defer changes.Report(ctx)
		return errors.Join(err, a.p.PrintResult(changes.List, func(w io.Writer) { writeChangedFiles(w, changes.List) }))
	})
}

func writeChangedFiles(w io.Writer, list []commit.ChangedFile) {
	for _, f := range list {
		mark := phrase.Bytes(uint64(f.Bytes))
		if f.Deleted {
			mark = "deleted"
		} else if f.Secret {
			mark = "secret"
		}
		name := f.Path
		if strings.ContainsFunc(name, unicode.IsControl) {
			name = strconv.Quote(name)
		}
		fmt.Fprintf(w, "%10s  %s\n", mark, name)
	}
}
