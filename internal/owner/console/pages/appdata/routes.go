// Package appdata serves the console's pages about an app's releases, checkpoints, backups, secrets and readers.
//
// Guarantees: no route returns the value of a secret, a password or a credential. No Read leaves an event in an
// app's history. The only files that it creates outside the kit are new ones below the console's folder.
package appdata

import (
	"context"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/console/route"
	"github.com/formthefog/formation/internal/protocol/api"
)

// Routes returns the calls of these pages.
func Routes(m route.Machine) []route.Route {
	downloads := &heldDownload{}
	return []route.Route{
		route.Read("releases.list", withApp(listReleases)),
		route.Read("releases.diff", diffReleases),
		route.Read("releases.plan", withApp(planRollback)),
		route.Action("releases.rollback", withApp(rollBack)),

		route.Read("data.disks", withApp(listDisks)),
		route.Read("data.volumes", withApp(listVolumes)),
		route.Read("data.check-disk", withApp(checkDisk)),
		route.Action("data.restore-disk", withApp(restoreDisk)),
		route.Action("checkpoint.create", withApp(createCheckpoint)),
		route.Read("checkpoint.plan", withApp(planCheckpoint)),
		route.Action("checkpoint.restore", withApp(restoreCheckpoint)),
		route.Action("checkpoint.delete", withApp(deleteCheckpoint)),

		route.Read("backups.status", withApp(readBackupStatus)),
		route.Read("backups.list", withApp(listBackups)),
		route.Action("backups.set", withApp(setSchedule)),
		route.Action("backups.off", withApp(endSchedule)),
		route.Action("backups.now", withApp(backUpNow)),
		route.Action("backups.verify", withApp(verifyBackups)),
		route.Action("backups.plan", withApp(downloads.planRestore)), // it downloads the backup, and stores its pack
		route.Action("backups.restore", withApp(downloads.restore)),
		route.Action("backups.to-file", withApp(folder(m.Folder).writeBackup)),
		route.Action("restore.plan-file", folder(m.Folder).planFileRestore), // it stores the backup's pack
		route.Action("restore.file", folder(m.Folder).restoreFile),
		route.Action("restore.deleted", restoreDeleted),

		route.Read("secrets.list", withApp(listSecrets)),
		route.Action("secrets.set", withApp(setSecret)),
		route.Action("secrets.remove", withApp(removeSecret)),
		route.Action("secrets.sync", withApp(syncSecrets)),
		route.Action("site-password.set", withApp(setSitePassword)),
		route.Action("site-password.remove", withApp(removeSitePassword)),

		route.Read("trust.readers", withApp(listReaders)),
		route.Read("trust.verify", withApp(verifyApp)),
	}
}

// Request names an app, as the commands take it.
type Request struct {
	App string `json:"app"`
}

func (r Request) app() string { return r.App }

// withApp finds the app of a request, and passes it to f.
func withApp[In interface{ app() string }, Out any](f func(context.Context, *client.Client, api.Instance, In) (Out, error)) func(context.Context, *client.Client, In) (Out, error) {
	return func(ctx context.Context, c *client.Client, in In) (none Out, _ error) {
		ref, err := client.ParseWholeRef(in.app())
		if err != nil {
			return none, err
		}
		i, err := c.FindWhole(ctx, ref)
		if err != nil {
			return none, err
		}
		return f(ctx, c, i, in)
	}
}
