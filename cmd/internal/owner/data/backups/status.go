package backups

import (
	"cmp"
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// RunNow makes the next scheduled backup of one replica, or with slot -1 of each, and waits for it.
// With full, it uses nothing of earlier backups.
func RunNow(ctx context.Context, c *client.Client, i api.Instance, slot int, full bool) (made []api.BackupStatus, err error) {
	if s, err := LoadSchedule(ctx, c, i); err != nil {
		return nil, err
	} else if s.Instance == "" {
		return nil, noScheduleError(i)
	}
	replicas, err := backedUpReplicas(ctx, c, i, slot)
	if err != nil {
		return nil, err
	}
	step := progress.Start(ctx, client.KindBackup, "backing up "+i.Name)
	defer step.Done()
	for _, r := range replicas {
		before, err := pollBackupStatus(ctx, c, i, r, func(api.BackupStatus) bool { return true })
		if err != nil {
			return made, err
		}
		n, err := c.APIOf(ctx, r.Node)
		if err == nil {
			err = n.RequestBackup(ctx, i.ID, api.BackupRequest{Slot: r.Slot, Full: full})
		}
		if err != nil {
			return made, err
		}
		trouble := ""
		status, err := pollBackupStatus(ctx, c, i, r, func(s api.BackupStatus) bool {
			if s.Trouble != trouble && s.Trouble != "" {
				progress.Note(ctx, place.KindTrouble, "%s", s.Trouble)
			}
			trouble = s.Trouble
			return !s.Running
		})
		if err != nil {
			return made, err
		}
		if status.Failure != "" || status.Requested == before.Requested || status.Requested == "" {
			return made, usererr.Errorf(api.ExitFailed, "the backup of %s/%d did not succeed: %s",
				i.Name, r.Slot, cmp.Or(status.Failure, status.Waits, "its node has restarted, or no longer runs it")).
				Hint("{form events %s}", i.Name)
		}
		made = append(made, status)
	}
	return made, nil
}

// Statuses asks the nodes of an instance about its scheduled backups. It returns nil if the instance
// has no schedule. A node that does not answer gives a status whose Waits says so.
func Statuses(ctx context.Context, c *client.Client, i api.Instance) (list []api.BackupStatus) {
	if i.Spec.Backups == (api.BackupSchedule{}) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	for slot := range appinfo.CountWantedSlots(i) {
		var status api.BackupStatus
		r, err := c.VolumeReplica(ctx, i, slot)
		if err == nil {
			status, err = pollBackupStatus(ctx, c, i, r, func(api.BackupStatus) bool { return true })
		}
		if err != nil {
			status.Waits = "their state is unknown: " + err.Error()
		} else if status.Schedule == "" && status.Waits == "" {
			status.Waits = "its node does not follow the schedule yet"
		}
		status.Slot = slot
		list = append(list, status)
	}
	return list
}
