package main

import (
	"time"

	"github.com/spf13/cobra"
)

type commitOptions struct {
	message     string
	dryRun      bool
	noPause     bool          // the app keeps running while the changes are read
	readyWithin time.Duration // see newReadyDeadline
}

func newCommitCommand(a *app) *cobra.Command {
	var o commitOptions
	c := &cobra.Command{
		Use: "commit INSTANCE[/N]", Short: "make a pack from the changes in a running instance",
		Long: `Makes a new pack from an instance's current pack and the changes in one replica: packages,
files and accounts. If there are several replicas, name one, as in web/0. The command
prints the new pack's CID and updates the replicas one at a time, each after the previous
one is ready. If the first one fails, the instance returns to its old pack and the edited
replica to its old disk, so that you can fix the problem and commit again.

Every member of the network can read a pack. A commit omits volumes, passwords, logs,
caches, /tmp, /var/tmp, /run, access control lists (setfacl), and files that the guest
writes at each start, such as /etc/hosts and /etc/hostname. --dry-run lists the files that
a commit would include.

The app is paused, for at most a minute, while the changes are copied on the replica's
disk. If the disk is more than half full, the pause also covers the transfer. --no-pause
keeps the app running; in that case, stop any database by hand first.

The replicas start with new disks. Anything that they wrote after the commit stays on the
old disks, which are kept for a week; form manage disk ls lists them.

If two commits run at once, one wins. The other fails but keeps its pack: form manage
history lists both, and form manage update switches between them.`,
		Example: `  form ssh web/0                    # apt-get install …, edit files
  form commit web/0 --dry-run
  form commit web/0 -m "nginx with brotli"`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runCommit(cmd.Context(), args[0], o) },
	}
	c.Flags().StringVarP(&o.message, "message", "m", "", "description of the change, shown by form manage history")
	c.Flags().BoolVar(&o.dryRun, "dry-run", false, "only list the files that the pack would include")
	c.Flags().BoolVar(&o.noPause, "no-pause", false, "keep the app running while the changes are read")
	c.Flags().DurationVar(&o.readyWithin, "ready-within", 0, "undo the commit if a replica is not ready this long after it starts (default: three times its last start-up time, at least 2m)")
	return c
}
