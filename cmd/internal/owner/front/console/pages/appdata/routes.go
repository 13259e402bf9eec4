// Package appdata serves the console's pages about an app's releases, checkpoints, backups, secrets and readers.
//
// Guarantees: no route returns the value of a secret, a password or a credential. No Read leaves an event in an
// app's history. The only files that it creates outside the kit are new ones below the console's folder.
package appdata

import (
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
)

// Routes returns the calls of these pages.
func Routes(m route.Machine) []route.Route {
	downloads := &heldDownload{}
	return []route.Route{
		route.Read("releases.list", route.OnApp(listReleases)),
		route.Read("releases.diff", diffReleases),
		route.Read("releases.plan", route.OnApp(planRollback)),
		route.Action("releases.rollback", route.OnApp(rollBack)),

		route.Read("data.disks", route.OnApp(listDisks)),
		route.Read("data.volumes", route.OnApp(listVolumes)),
		route.Read("data.plan-disk", planned.OnApp(planDiskRestore)),
		route.Action("data.restore-disk", route.OnApp(restoreDisk)),
		route.Read("checkpoint.plan-create", planned.OnApp(planNewCheckpoint)),
		route.Action("checkpoint.create", route.OnApp(createCheckpoint)),
		route.Read("checkpoint.plan", route.OnApp(planCheckpoint)),
		route.Action("checkpoint.restore", route.OnApp(restoreCheckpoint)),
		route.Read("checkpoint.plan-delete", planned.OnApp(planCheckpointDeletion)),
		route.Action("checkpoint.delete", route.OnApp(deleteCheckpoint)),

		route.Read("backups.status", route.OnApp(readBackupStatus)),
		route.Read("backups.list", route.OnApp(listBackups)),
		route.Action("backups.set", route.OnApp(setSchedule)),
		route.Read("backups.plan-off", planned.OnApp(planScheduleEnd)),
		route.Action("backups.off", route.OnApp(endSchedule)),
		route.Action("backups.now", route.OnApp(backUpNow)),
		route.Action("backups.verify", route.OnApp(verifyBackups)),
		route.Action("backups.plan", route.OnApp(downloads.planRestore)), // it downloads the backup, and stores its pack
		route.Action("backups.restore", route.OnApp(downloads.restore)),
		route.Action("backups.to-file", route.OnApp(folder(m.Folder).writeBackup)),
		route.Action("restore.plan-file", folder(m.Folder).planFileRestore), // it stores the backup's pack
		route.Action("restore.file", folder(m.Folder).restoreFile),
		route.Action("restore.plan-new", planned.Show(folder(m.Folder).planNewApp)), // as restore.plan-file
		route.Action("restore.plan-deleted", planned.ShowFor(planDeleted)),          // it may wait for a VM to shut down
		route.Action("restore.deleted", restoreDeleted),

		route.Read("secrets.list", route.OnApp(listSecrets)),
		route.Read("secrets.plan-set", planned.OnApp(planSecret)),
		route.Action("secrets.set", route.OnApp(setSecret)),
		route.Read("secrets.plan-remove", planned.OnApp(planSecretRemoval)),
		route.Action("secrets.remove", route.OnApp(removeSecret)),
		route.Action("secrets.sync", route.OnApp(syncSecrets)),
		route.Read("site-password.plan-set", planned.OnApp(planSitePassword)),
		route.Read("site-password.plan-remove", planned.OnApp(planOpenSite)),
		route.Action("site-password.set", route.OnApp(setSitePassword)),
		route.Action("site-password.remove", route.OnApp(removeSitePassword)),

		route.Read("trust.readers", route.OnApp(listReaders)),
		route.Read("trust.verify", route.OnApp(verifyApp)),
	}
}

// Request names an app, as the commands take it.
type Request = route.AppRequest
