package appdata

import (
	"cmp"
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// BackupStatus has an app's schedule as the flags take it, or without a schedule the defaults.
type BackupStatus struct {
	Every    string             `json:"every"`
	Keep     string             `json:"keep"`
	Replicas []api.BackupStatus `json:"replicas"`
}

func readBackupStatus(ctx context.Context, c *client.Client, i api.Instance, _ Request) (BackupStatus, error) {
	if err := c.RequireOwner(i); err != nil {
		return BackupStatus{}, err
	}
	s, replicas := i.Spec.Backups, lists.OrEmpty(backups.Statuses(ctx, c, i))
	for _, r := range replicas {
		s = cmp.Or(r.Follows, s)
	}
	every := cmp.Or(s.EverySeconds, uint64(backups.DefaultEvery.Seconds()))
	return BackupStatus{backups.EveryText(every), cmp.Or(s.Keep, backups.DefaultKeep.String()), replicas}, nil
}

// BackupList has the backups in the place of an app's schedule.
type BackupList struct {
	Place    string           `json:"place"`
	Backups  []backups.Listed `json:"backups"`
	Warnings []string         `json:"warnings"` // about nodes that may have more
}

func listBackups(ctx context.Context, c *client.Client, i api.Instance, _ Request) (BackupList, error) {
	warnings := []string{}
	l, err := backups.ListOf(progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeWarning {
			warnings = append(warnings, e.Text)
		}
	}), c, i, stmt.Key{})
	if err != nil {
		return BackupList{}, err
	}
	defer l.Close()
	return BackupList{l.Place, lists.OrEmpty(l.Backups), warnings}, nil
}

// ScheduleRequest has the flags of form backups set. An empty one keeps its value.
type ScheduleRequest struct {
	Request
	To        string `json:"to"`
	Every     string `json:"every"`
	Keep      string `json:"keep"`
	Endpoint  string `json:"endpoint"`
	Region    string `json:"region"`
	AccessKey string `json:"access_key"`
	SecretKey string `json:"secret_key"`
	SameDisk  bool   `json:"same_disk"`
}

func setSchedule(ctx context.Context, c *client.Client, i api.Instance, r ScheduleRequest) (done backups.ScheduleSet, err error) {
	to := place.Address{To: r.To, Endpoint: r.Endpoint, Region: r.Region, AccessKey: r.AccessKey, SecretKey: r.SecretKey}
	want := backups.ScheduleRequest{Place: to, SameDisk: r.SameDisk}
	if err := backups.CheckNodePlace(r.To); err != nil {
		return done, err
	}
	if (r.AccessKey == "") != (r.SecretKey == "") {
		return done, usererr.Errorf(api.ExitUsage, "the bucket needs both an access key and its secret")
	}
	if r.Every != "" {
		if want.Every, err = backups.ParseEvery(r.Every); err != nil {
			return done, err
		}
	}
	if r.Keep != "" {
		if want.Keep, err = series.ParseKeep(r.Keep); err != nil {
			return done, usererr.Errorf(api.ExitUsage, "--keep: %w", err)
		}
	}
	client.NoteWholeVM(ctx, i)
	return backups.SetSchedule(ctx, c, i, want)
}

func endSchedule(ctx context.Context, c *client.Client, i api.Instance, _ Request) (route.None, error) {
	to, err := backups.EndSchedule(ctx, c, i)
	if err == nil {
		progress.Note(ctx, client.KindBackup, "the existing backups stay in %s", cmp.Or(to, "their place"))
	}
	return route.None{}, err
}

func backUpNow(ctx context.Context, c *client.Client, i api.Instance, _ Request) ([]api.BackupStatus, error) {
	return backups.RunNow(ctx, c, i, -1, false)
}

// BackupRequest names a scheduled backup.
type BackupRequest struct {
	Request
	ID   string `json:"id"`
	Slot int    `json:"slot"`
}

// withBackup calls use with the backup that r names.
func (r BackupRequest) withBackup(ctx context.Context, c *client.Client, i api.Instance, use func(*backups.List, backups.Listed) error) error {
	l, err := backups.ListOf(ctx, c, i, stmt.Key{})
	if err != nil {
		return err
	}
	defer l.Close()
	l.KeepOnly(client.Ref{Slot: r.Slot})
	list, err := l.Select(r.ID)
	if err != nil {
		return err
	}
	return use(l, list[0])
}

func verifyBackups(ctx context.Context, c *client.Client, i api.Instance, r BackupRequest) (route.None, error) {
	return route.None{}, r.withBackup(ctx, c, i, func(l *backups.List, b backups.Listed) error {
		checked, err := l.Verify(ctx, []backups.Listed{b}, c.PackStore())
		if err != nil {
			return err
		}
		if err := backups.RequireIntact(checked); err != nil {
			for _, b := range checked {
				progress.Warn(ctx, client.KindBackup, "backup %s: %s", b.ID, b.Problem)
			}
			return err
		}
		progress.Note(ctx, client.KindBackup, "backup %s is intact", b.ID)
		return nil
	})
}
