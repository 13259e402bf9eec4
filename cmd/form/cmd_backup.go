package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	storerun "github.com/formthefog/formation/store/run"
)

type backupOptions struct {
	out                            string
	noBase, noSecrets, volumesOnly bool
}

func newBackupsCreateCommand(a *app) *cobra.Command {
	var o backupOptions
	c := &cobra.Command{
		Use: "create INSTANCE[/N] -o FILE", Short: "write the data of an instance to a file",
		Long: `Writes a replica's volumes to an encrypted file, with the instance's pack, settings and secrets.
Only your key can open the file, so keep your recovery words somewhere else. form restore reads
the file, also on another network.

The app keeps running. The file captures one moment: a database looks as it would after
a power cut, and recovers when it starts. You can also back up a stopped instance.

The file also has the disk: the changes to all other files. It omits the disks of several
replicas of which none has data there.`,
		Example: `  form backups create db -o db.backup
  form backups create db -o - | ssh nas 'cat >db.backup'`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runBackup(cmd.Context(), args[0], o) },
	}
	c.Flags().StringVarP(&o.out, "output", "o", "", "the file to write, or - for standard output (default at a terminal: INSTANCE-DATE-TIME.backup)")
	addObsoletePauseFlag(c)
	c.Flags().BoolVar(&o.volumesOnly, "volumes-only", false, omitDiskUsage)
	c.Flags().BoolVar(&o.noBase, "no-base", false, "omit the pack's base; form restore then needs the base to be present")
	c.Flags().BoolVar(&o.noSecrets, "no-secrets", false, "store only the names of the secrets; a restored app starts once you have set them again")
	return c
}

const omitDiskUsage = "leave out the changes to files outside the volumes"

// addObsoletePauseFlag accepts and ignores --no-pause: a backup never pauses the app.
func addObsoletePauseFlag(c *cobra.Command) {
	c.Flags().Bool("no-pause", false, "")
	c.Flags().Lookup("no-pause").Hidden = true
}

func (a *app) runBackup(ctx context.Context, arg string, o backupOptions) error {
	if o.out == "" {
		name := strings.ReplaceAll(arg, "/", "-")
		o.out = name + time.Now().Format("-20060102-150405.backup")
		// A caller who redirects the output may expect the backup there.
		if _, err := os.Lstat(o.out); err == nil || !cli.IsTerminal(a.stdout) {
			return usererr.Errorf(api.ExitUsage, "%s needs an output file", a.command).Hint("{form backups create %s -o %s.backup}", arg, name).
				Hint("to make a scheduled backup now: {form backups now %s}", arg)
		}
	}
	if info, err := os.Stat(o.out); err == nil && info.IsDir() {
		return usererr.Errorf(api.ExitUsage, "%s is a folder", o.out).
			Hint("{form backups create %s -o %s}", arg, filepath.Join(o.out, strings.ReplaceAll(arg, "/", "-")+".backup"))
	}
	if o.out == "-" && cli.IsTerminal(a.stdout) {
		return usererr.Errorf(api.ExitUsage, "a backup is binary and cannot be written to a terminal").Hint("redirect standard output, or name a file with -o")
	}
	h, err := client.ParseRef(arg)
	if err != nil {
		return err
	}
	ctx, stop := cancelOnHangUp(ctx) // the unfinished file would stay
	defer stop()
	var done backups.Backup
	var cleanUp error // after the backup was complete
	write := func(w io.Writer) error {
		return a.withSwarm(ctx, func(c *client.Client) (err error) {
			if done, err = backups.Create(ctx, c, backups.Request{
				Instance: h, To: w, NoBase: o.noBase, NoSecrets: o.noSecrets, VolumesOnly: o.volumesOnly,
			}); done.Complete {
				cleanUp, err = err, nil
			}
			return err
		})
	}
	var fileSize int64
	if o.out == "-" {
		err = write(a.stdout)
	} else {
		fileSize, err = writeAtomically(o.out, write)
	}
	if err != nil {
		return err
	}
	more := ""
	if !o.noBase {
		more = "; the file also contains the pack's base, which --no-base omits"
	}
	if fileSize > 0 {
		more += "; in all " + phrase.Bytes(uint64(fileSize))
	}
	parts := ""
	if done.DiskBytes > 0 {
		parts = " and the disk (" + phrase.Bytes(uint64(done.ChangedBytes)) + ")"
	}
	if !done.NoVolumes {
		parts = strings.Replace(parts, " and", ",", 1) + " and the volumes (" + phrase.Bytes(uint64(done.VolumeBytes)) + ")"
	}
	a.p.Note("%s: the pack%s of %s, from %s%s", o.out, parts, done.Name, done.Made.Local().Format(time.DateTime), more)
	names := strings.Join(storerun.DescribeSecrets(appinfo.MissingFrom(done.Settings.SecretNames, []string{appspec.UnknownSecrets})), ", ")
	if len(done.Secrets) > 0 {
		a.p.Note("%s contains the secrets of %s, which only your key can read: %s", o.out, done.Name, names)
	} else if names != "" {
		a.p.Note("%s omits the secrets of %s: %s; keep their values elsewhere, because a new instance needs them set again", o.out, done.Name, names)
	}
	if o.out == "-" || !a.p.JSON {
		return cleanUp
	}
	return errors.Join(a.p.PrintResult(done.Manifest, nil), cleanUp)
}
