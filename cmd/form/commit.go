package main

import (
	"cmp"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

type commitOptions struct {
	message     string
	dry         bool
	noPause     bool          // programs go on while the changes are read
	readyWithin time.Duration // see newReadyDeadline
}

func newCommit(a *app) *cobra.Command {
	var o commitOptions
	c := &cobra.Command{
		Use: "commit INSTANCE[/N]", Short: "make a pack of what was changed in a running instance",
		Long: `Makes a new pack of an instance's present one and of all that was changed in one of
its replicas: packages, files, accounts. Name the replica where there are several:
web/0. It prints the pack's CID, and the instance
goes on with it, one replica after another, each once the one before is ready. When
the first fails, the instance returns to its former pack, and that replica to its
former disk: as you left it, so mend it there and commit again.

Everybody in the swarm can read a pack. Left out are volumes, passwords, logs, caches,
/tmp, /var/tmp, /run, access control lists (setfacl), and what a machine writes at each
start, such as /etc/hosts and /etc/hostname; --dry-run lists what is in. While the
changes are copied on its disk the replica's programs wait, for a minute at most; if
the disk is more than half full, they wait for the transfer too. With --no-pause they
go on; end a database by hand first then.

The replicas begin with new disks. What they wrote after the commit is on the former
ones, which are kept for a week: form manage disk ls INSTANCE.

Of two commits at once the instance runs one. The other fails and keeps its pack:
form manage history lists both, and form manage update INSTANCE CID picks one.`,
		Example: `  form ssh web/0                    # apt-get install …, edit files
  form commit web/0 --dry-run
  form commit web/0 -m "nginx with brotli"`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runCommit(cmd.Context(), args[0], o) },
	}
	c.Flags().StringVarP(&o.message, "message", "m", "", "what has changed, for form manage history")
	c.Flags().BoolVar(&o.dry, "dry-run", false, "only show what would be in the pack")
	c.Flags().BoolVar(&o.noPause, "no-pause", false, "let its programs go on while the changes are read")
	c.Flags().DurationVar(&o.readyWithin, "ready-within", 0, "undo the commit if a replica is not ready so long after its start (default: three times its last start, 2m at least)")
	return c
}

// packSwap replaces one certain pack of an instance, and its disk. All else stays as the owner
// has set it.
type packSwap struct {
	from       string // the pack that the instance must still have
	disk       string // to run with; empty: a new one
	formerDisk string // set by sign
}

// sign fails with errOvertaken if the instance has another pack by now.
func (p *packSwap) sign(au *crdt.Author, instance string, to diskChoice) ([][]byte, error) {
	overtaken := false
	raws, err := au.Set(instance, func(s *crdt.Spec) {
		if s.Pack != p.from {
			overtaken = true
			return
		}
		p.formerDisk = plan.Incarnation(s, s.Pack)
		s.Pack = to.pack.String()
		s.NameDisk(cmp.Or(p.disk, to.name))
	})
	if overtaken {
		return nil, errOvertaken
	}
	return raws, err
}
