package backups

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/xhit/go-str2duration/v2"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// ScheduleRequest sets or changes an instance's schedule of backups. Zero values keep what the instance
// has, or else mean the default.
type ScheduleRequest struct {
	Place place.Address // with another To or Endpoint, nothing of the earlier place is kept
	Every time.Duration
	Keep  series.Keep
	// Project is as in backup.Schedule.
	Project map[string]string
	// SameDisk accepts a folder on the replica's own disk. IsInherited means that the place is that of an existing
	// schedule, which goes on wherever it is.
	SameDisk, IsInherited bool
}

// DefaultEvery is the time between two backups, unless the owner chooses.
const DefaultEvery = 24 * time.Hour

// DefaultKeep says which backups stay, unless the owner chooses.
var DefaultKeep = series.Keep{Last: 7, Daily: 7, Weekly: 4}

// ScheduleSet describes a schedule that the nodes follow.
type ScheduleSet struct {
	To string `json:"to"`
	api.BackupSchedule
}

const (
	backupPollPause = 250 * time.Millisecond
	scheduleTimeout = time.Minute // for a node to learn a schedule
)

// LoadSchedule returns an instance's schedule with its credentials, or the zero value if it has none.
func LoadSchedule(ctx context.Context, c *client.Client, i api.Instance) (backup.Schedule, error) {
	if err := cmp.Or(c.RequireOwner(i), c.RequireOwnersKey("command for scheduled backups")); err != nil {
		return backup.Schedule{}, err
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return backup.Schedule{}, err
	}
	for _, s := range au.Secrets(i.ID) {
		if edit.IsGuestSecret(s.Name) {
			continue
		}
		opened, err := edit.OpenSecret(c, s)
		if err != nil {
			return backup.Schedule{}, err
		}
		if schedule, err := backup.ParseSchedule(opened.Value, i.ID); err == nil { // nodes ignore any other value too
			return schedule, nil
		}
	}
	return backup.Schedule{}, nil
}

func noScheduleError(i api.Instance) *usererr.Error {
	return usererr.Errorf(api.ExitNotFound, "%s has no schedule of backups", i.Name).Hint("to set one: {form backups set %s --to s3://BUCKET/PATH}", i.Name)
}

// SetSchedule makes the nodes back an instance up. It changes nothing unless each node that runs the
// instance has just written to the place, and returns once those nodes follow the schedule.
func SetSchedule(ctx context.Context, c *client.Client, i api.Instance, r ScheduleRequest) (ScheduleSet, error) {
	p, err := PlanSchedule(ctx, c, i, r)
	if err != nil {
		return ScheduleSet{}, err
	}
	return p.Apply(ctx)
}

// SchedulePlan is a schedule whose place the nodes of an instance have tried.
type SchedulePlan struct {
	c        *client.Client
	inst     api.Instance
	before   place.Address
	schedule backup.Schedule
	replicas []api.Replica
}

// PlanSchedule is the part of SetSchedule that changes nothing.
func PlanSchedule(ctx context.Context, c *client.Client, i api.Instance, r ScheduleRequest) (*SchedulePlan, error) {
	old, err := LoadSchedule(ctx, c, i)
	if err != nil {
		return nil, err
	}
	s, err := edit.BindSchedule(c, r.ApplyTo(old), i)
	switch {
	case s.Place.To == "":
		return nil, usererr.Errorf(api.ExitUsage, "%s has no schedule yet, so it needs a place", i.Name).
			Hint("add --to s3://BUCKET/PATH, or --to with a folder of its node")
	case err != nil:
		return nil, explainAddress(s.Place, err)
	case i.Spec.Labels[nodelabel.Volumes] == "" && s.Project == nil:
		if why := checkpoints.WhyNoDisks(ctx, c, i); why != "" {
			return nil, nothingToCopy(i, checkpoints.Omission{Why: why})
		}
	}
	replicas, err := backedUpReplicas(ctx, c, i, -1)
	if err != nil {
		return nil, err
	}
	for _, node := range NodesOfReplicas(replicas) {
		checked, err := tryPlaceOn(ctx, c, node, i, s.Place)
		if errors.Is(err, client.ErrOutdated) {
			return nil, err
		} else if err != nil {
			return nil, usererr.Errorf(client.ExitCode(err), "%w; nothing was changed", err).
				Hint("correct the place, and run the command again; see {form backups set --help}")
		}
		s.SameDisk = s.SameDisk || checked.SameDisk && checked.ByOperator && !r.IsInherited
		if checked.SameDisk && !s.SameDisk && !r.IsInherited && !isSamePlace(old.Place, s.Place) {
			return nil, usererr.Errorf(api.ExitUsage, "%s; nothing was changed", describeSameDisk(ctx, c, node, i, checked)).
				Hint(otherDiskHint).Hint("if the backups need only undo mistakes, add --same-disk to {form backups set}")
		}
		describePlace(ctx, c, node, i, s.Place, checked)
	}
	return &SchedulePlan{c, i, old.Place, s, replicas}, nil
}

// Apply signs the schedule, and returns once the nodes follow it.
func (p *SchedulePlan) Apply(ctx context.Context) (ScheduleSet, error) {
	s := p.schedule
	sum, err := SignSchedule(ctx, p.c, p.inst, s)
	if err != nil {
		return ScheduleSet{}, err
	}
	if p.before.To != "" && !isSamePlace(p.before, s.Place) {
		progress.Note(ctx, client.KindBackup, "the backups in %s stay there, and no longer expire", p.before)
	}
	return ScheduleSet{s.Place.To, api.BackupSchedule{EverySeconds: s.Seconds, Keep: s.Keep.String()}}, AwaitSchedule(ctx, p.c, p.inst, p.replicas, sum)
}

// ApplyTo returns a schedule with the request's values.
func (r ScheduleRequest) ApplyTo(s backup.Schedule) backup.Schedule {
	s.Seconds = uint64(max(cmp.Or(r.Every, s.Every(), DefaultEvery), 0) / time.Second)
	to := mergePlaces(s.Place, r.Place)
	s.SameDisk = r.SameDisk || s.SameDisk && isSamePlace(s.Place, to)
	s.Keep, s.Place = cmp.Or(r.Keep, s.Keep, DefaultKeep), to
	if r.Project != nil {
		s.Project = r.Project
	}
	return s
}

func isSamePlace(a, b place.Address) bool {
	return strings.TrimRight(a.To, "/") == strings.TrimRight(b.To, "/") && strings.TrimRight(a.Endpoint, "/") == strings.TrimRight(b.Endpoint, "/")
}

// mergePlaces fills in what given omits. Credentials never go to another place than they were given for.
func mergePlaces(old, given place.Address) place.Address {
	if given.To != "" && given.To != old.To {
		return given
	}
	if given.To = old.To; given.Endpoint != "" && given.Endpoint != old.Endpoint {
		return given
	}
	if given.AccessKey == "" {
		given.AccessKey, given.SecretKey = old.AccessKey, old.SecretKey
	}
	given.Endpoint, given.Region = old.Endpoint, cmp.Or(given.Region, old.Region)
	return given
}

func explainAddress(a place.Address, err error) error {
	e := usererr.Errorf(api.ExitUsage, "%w", err)
	if a.IsS3() && a.AccessKey == "" {
		e.Hint("add --s3-credentials with a file that has the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…")
	}
	return e
}

// backedUpReplicas returns the replica in a slot, or with -1 those of all slots that a node has claimed.
func backedUpReplicas(ctx context.Context, c *client.Client, i api.Instance, only int) (list []api.Replica, err error) {
	for slot := range appinfo.CountWantedSlots(i) {
		if only >= 0 && slot != only {
			continue
		}
		r, err := c.VolumeReplica(ctx, i, slot)
		if err == nil {
			list = append(list, r)
		} else if !r.Node.IsZero() {
			return nil, err
		}
	}
	if len(list) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "no node runs %s, so none can back it up", i.Name).Hint("{form status %s}", i.Name)
	}
	return list, nil
}

// NodesOfReplicas returns the nodes of some replicas, each once.
func NodesOfReplicas(replicas []api.Replica) []stmt.Key {
	return lists.Unique(lists.Map(replicas, func(r api.Replica) stmt.Key { return r.Node }))
}

// CheckPlaceOn fails unless a node can write an instance's backups to a place.
func CheckPlaceOn(ctx context.Context, c *client.Client, node stmt.Key, i api.Instance, to place.Address) error {
	checked, err := tryPlaceOn(ctx, c, node, i, to)
	if err == nil {
		describePlace(ctx, c, node, i, to, checked)
	}
	return err
}

func tryPlaceOn(ctx context.Context, c *client.Client, node stmt.Key, i api.Instance, to place.Address) (checked api.CheckedPlace, err error) {
	name := c.NodeName(ctx, node)
	step := progress.Start(ctx, client.KindBackup, fmt.Sprintf("checking that %s can write to %s", name, to))
	defer step.Done()
	n, err := c.APIAboveFloor(ctx, node)
	if err != nil {
		return checked, err
	}
	if checked, err = n.CheckBackupPlace(ctx, i.ID, api.BackupPlace(to)); err != nil {
		return checked, usererr.Errorf(client.ExitCode(err), "node %s cannot keep backups in %s: %w", name, to, err)
	}
	return checked, nil
}

const otherDiskHint = "use s3://BUCKET/PATH, or have the node's operator set backup-dir to another disk or a NAS"

func describeSameDisk(ctx context.Context, c *client.Client, node stmt.Key, i api.Instance, checked api.CheckedPlace) string {
	return fmt.Sprintf("%s on node %s is on the same disk as %s, so backups there do not survive the loss of that disk",
		checked.Folder, c.NodeName(ctx, node), i.Name)
}

func describePlace(ctx context.Context, c *client.Client, node stmt.Key, i api.Instance, to place.Address, checked api.CheckedPlace) {
	switch {
	case checked.SameDisk:
		progress.Warn(ctx, client.KindBackup, "%s\nhint: "+otherDiskHint, describeSameDisk(ctx, c, node, i, checked))
	case checked.Versioned:
		warnOfVersions(ctx, to.To)
	case checked.Folder != "":
		progress.Note(ctx, client.KindBackup, "node %s writes to its folder %s", c.NodeName(ctx, node), checked.Folder)
	}
}

func warnOfVersions(ctx context.Context, to string) {
	progress.Warn(ctx, client.KindBackup, "the bucket of %s is versioned: it keeps deleted backups, and their space, until a lifecycle rule ends them\n"+
		"hint: unless it has one, add a rule that expires noncurrent versions (NoncurrentVersionExpiration) and their delete markers; see docs/how-to/back-up-and-restore.md", to)
}

// SignSchedule gives an instance a schedule, without trying its place. It returns the api.BackupStatus.Schedule
// of a node that follows it.
func SignSchedule(ctx context.Context, c *client.Client, i api.Instance, s backup.Schedule) (sum string, err error) {
	if s, err = edit.BindSchedule(c, s, i); err != nil {
		return "", err
	}
	value, err := json.Marshal(s)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%x", sha256.Sum256(value)), edit.SignNext(ctx, c, i, edit.Edit{
		Check: func(st *edit.State) error {
			if st.Author.HasRoomForSecrets(i.ID, []crdt.Secret{{Name: appspec.BackupsSecret}}) {
				return nil
			}
			return usererr.Errorf(api.ExitFailed, "your instances have too many secrets to add the one for the backups of %s", i.Name).
				Hint("delete instances that you do not need, and run the command again")
		},
		Change: func(spec *appspec.Spec) {
			spec.Backups = appspec.Backups{Seconds: s.Seconds, Keep: s.Keep.String()}
			spec.Labels = client.Edits{Set: map[string]string{nodelabel.Backups: nodelabel.BackupsMade}}.ApplyTo(spec.Labels)
		},
		Secrets: []edit.Secret{{Name: appspec.BackupsSecret, Value: value}},
	})
}

// AwaitSchedule waits until the nodes of the replicas follow the schedule with a sum.
func AwaitSchedule(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, sum string) error {
	deadline := time.Now().Add(scheduleTimeout)
	for _, r := range replicas {
		status, err := pollBackupStatus(ctx, c, i, r, func(s api.BackupStatus) bool { return s.Schedule == sum || time.Now().After(deadline) })
		if err != nil {
			return err
		}
		if status.Schedule != sum {
			return usererr.Errorf(api.ExitTimeout, "the schedule is signed, but node %s does not follow it yet", c.NodeName(ctx, r.Node)).
				Hint("{form status %s}", i.Name)
		}
		if status.Waits != "" {
			progress.Note(ctx, client.KindBackup, "the first backup of %s/%d waits, because %s", i.Name, r.Slot, status.Waits)
		}
	}
	return nil
}

// pollBackupStatus asks a replica's node until done is true. The status is zero while the node has none.
func pollBackupStatus(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, done func(api.BackupStatus) bool) (api.BackupStatus, error) {
	n, err := c.APIAboveFloor(ctx, r.Node)
	for err == nil {
		var list []api.BackupStatus
		if list, err = n.BackupStatuses(ctx, i.ID); err != nil {
			break
		}
		status := api.BackupStatus{Slot: r.Slot}
		if at := slices.IndexFunc(list, func(s api.BackupStatus) bool { return s.Slot == r.Slot }); at >= 0 {
			status = list[at]
		}
		if done(status) {
			return status, nil
		}
		wakeup.Sleep(ctx, backupPollPause)
	}
	return api.BackupStatus{}, err
}

// EndSchedule removes an instance's schedule. Its backups stay. It returns their place, if it is known.
func EndSchedule(ctx context.Context, c *client.Client, i api.Instance) (to string, err error) {
	s, err := LoadSchedule(ctx, c, i)
	if err != nil {
		return "", err
	}
	return s.Place.To, edit.SignNext(ctx, c, i, edit.Edit{
		Check: func(st *edit.State) error {
			if st.Spec.Backups == (appspec.Backups{}) && !slices.ContainsFunc(st.Secrets, func(s crdt.Secret) bool { return s.Name == appspec.BackupsSecret }) {
				return noScheduleError(i)
			}
			return nil
		},
		Change: func(spec *appspec.Spec) {
			spec.Backups, spec.Labels = appspec.Backups{}, client.Edits{Drop: []string{nodelabel.Backups}}.ApplyTo(spec.Labels)
		},
		Secrets: []edit.Secret{{Name: appspec.BackupsSecret, Remove: true}},
	})
}

// ParseEvery reads the time between two backups, which may also be a number of days.
func ParseEvery(text string) (time.Duration, error) {
	d, err := str2duration.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, usererr.Errorf(api.ExitUsage, "--every: %.40q is not a time such as 30m, 6h or 7d", text)
	}
	return d, nil
}

// EveryText is the reverse of ParseEvery.
func EveryText(seconds uint64) string {
	for _, unit := range []struct {
		seconds uint64
		word    string
	}{{24 * 3600, "d"}, {3600, "h"}, {60, "m"}} {
		if seconds%unit.seconds == 0 {
			return fmt.Sprint(seconds/unit.seconds, unit.word)
		}
	}
	return fmt.Sprint(seconds, "s")
}
