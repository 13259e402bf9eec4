package client

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/backup"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/backups/place"
	"github.com/formthefog/formation/internal/backups/series"
	"github.com/formthefog/formation/internal/wakeup"
)

// ScheduleRequest sets or changes an instance's schedule of backups. Zero values keep what the instance
// has, or else mean the default.
type ScheduleRequest struct {
	Place place.Address // with another To or Endpoint, nothing of the earlier place is kept
	Every time.Duration
	Keep  series.Keep
}

// DefaultBackupEvery is the time between two backups, unless the owner chooses.
const DefaultBackupEvery = 24 * time.Hour

// DefaultBackupKeep says which backups stay, unless the owner chooses.
var DefaultBackupKeep = series.Keep{Last: 7, Daily: 7, Weekly: 4}

// ScheduleSet describes a schedule that the nodes follow.
type ScheduleSet struct {
	To string `json:"to"`
	api.BackupSchedule
}

const (
	backupPollPause = 250 * time.Millisecond
	scheduleTimeout = time.Minute // for a node to learn a schedule
)

func isGuestSecret(name string) bool { return name != crdt.BackupsSecret }

// loadSchedule returns an instance's schedule with its credentials, or the zero value if it has none.
func (c *Client) loadSchedule(ctx context.Context, i api.Instance) (backup.Schedule, error) {
	if err := cmp.Or(c.RequireOwner(i), c.requireOwnersKey("command for scheduled backups")); err != nil {
		return backup.Schedule{}, err
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return backup.Schedule{}, err
	}
	for _, s := range au.Secrets(i.ID) {
		if isGuestSecret(s.Name) {
			continue
		}
		opened, err := c.openSecret(s)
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
	return usererr.Errorf(api.ExitNotFound, "%s has no schedule of backups", i.Name).Hint("to set one: form manage backups set %s --to s3://BUCKET/PATH", i.Name)
}

// SetBackups makes the nodes back an instance up. It changes nothing unless each node that runs the
// instance has just written to the place, and returns once those nodes follow the schedule.
func (c *Client) SetBackups(ctx context.Context, i api.Instance, r ScheduleRequest) (done ScheduleSet, err error) {
	s, err := c.loadSchedule(ctx, i)
	if err != nil {
		return done, err
	}
	key, err := c.Key()
	if err != nil {
		return done, err
	}
	before, indexKey := s.Place, series.DeriveKey(key, i.ID)
	s.Instance, s.Key, s.Keep = i.ID, indexKey[:], cmp.Or(r.Keep, s.Keep, DefaultBackupKeep)
	s.Seconds, s.Place = uint64(max(cmp.Or(r.Every, s.Every(), DefaultBackupEvery), 0)/time.Second), mergePlaces(before, r.Place)
	switch err := s.Check(); {
	case s.Place.To == "":
		return done, usererr.Errorf(api.ExitUsage, "%s has no schedule yet, so it needs a place", i.Name).Hint("add --to s3://BUCKET/PATH, or --to with a folder of its node")
	case err != nil:
		return done, explainAddress(s.Place, err)
	case i.Spec.Labels[plan.VolumesLabel] == "" && i.Desired.Replicas > 1:
		return done, nothingToCopy(i, fmt.Sprintf("it has %d replicas", i.Desired.Replicas))
	}
	replicas, err := c.backedUpReplicas(ctx, i, -1)
	if err != nil {
		return done, err
	}
	for _, node := range nodesOfReplicas(replicas) {
		if err := c.checkPlaceOn(ctx, node, i, s.Place); err != nil {
			return done, err
		}
	}
	value, err := json.Marshal(s)
	if err == nil {
		err = c.signSchedule(ctx, i, s, value)
	}
	if err != nil {
		return done, err
	}
	if before.To != "" && (before.To != s.Place.To || before.Endpoint != s.Place.Endpoint) {
		progress.Note(ctx, KindBackup, "the backups in %s stay there, and no longer expire", before)
	}
	sum := sha256.Sum256(value)
	return ScheduleSet{s.Place.To, api.BackupSchedule{EverySeconds: s.Seconds, Keep: s.Keep.String()}}, c.awaitSchedule(ctx, i, replicas, hex.EncodeToString(sum[:]))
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
func (c *Client) backedUpReplicas(ctx context.Context, i api.Instance, only int) (list []api.Replica, err error) {
	for slot := range countWantedSlots(i) {
		if only >= 0 && slot != only {
			continue
		}
		r, err := c.volumeReplica(ctx, i, slot)
		if err == nil {
			list = append(list, r)
		} else if !r.Node.IsZero() {
			return nil, err
		}
	}
	if len(list) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "no node runs %s, so none can back it up", i.Name).Hint("form status %s", i.Name)
	}
	return list, nil
}

func nodesOfReplicas(replicas []api.Replica) (nodes []stmt.Key) {
	for _, r := range replicas {
		if !slices.Contains(nodes, r.Node) {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// backupsAPI is APIOf for a node that must be able to make scheduled backups.
func (c *Client) backupsAPI(ctx context.Context, node stmt.Key) (*api.Client, error) {
	n, err := c.APIWith(ctx, node, plan.FeatureBackups)
	if errors.Is(err, ErrOutdated) {
		return nil, usererr.Errorf(api.ExitFailed, "node %s cannot make scheduled backups: %w", c.NodeName(ctx, node), err).
			Hint("upgrade formd on that node; until then, use form backup")
	}
	return n, err
}

func (c *Client) checkPlaceOn(ctx context.Context, node stmt.Key, i api.Instance, to place.Address) error {
	name := c.NodeName(ctx, node)
	step := progress.Start(ctx, KindBackup, fmt.Sprintf("checking that %s can write to %s", name, to))
	defer step.Done()
	n, err := c.backupsAPI(ctx, node)
	if err != nil {
		return err
	}
	checked, err := n.CheckBackupPlace(ctx, i.ID, api.BackupPlace(to))
	switch {
	case err != nil:
		return usererr.Errorf(ExitCode(err), "node %s cannot keep backups in %s: %w; nothing was changed", name, to, err).
			Hint("correct the place, and run the command again; see form manage backups set --help")
	case checked.SameDisk:
		progress.Warn(ctx, KindBackup, "%s on node %s is on the same disk as %s, so these backups do not survive the loss of that disk\n"+
			"hint: use s3://BUCKET/PATH, or have the node's operator set backup-dir to another disk or a NAS", checked.Folder, name, i.Name)
	case checked.Folder != "":
		progress.Note(ctx, KindBackup, "node %s writes to its folder %s", name, checked.Folder)
	}
	return nil
}

// signSchedule signs the spec first, because its label keeps the secret away from older nodes.
func (c *Client) signSchedule(ctx context.Context, i api.Instance, s backup.Schedule, value []byte) error {
	if err := c.Change(ctx, i, func(spec *crdt.Spec) {
		spec.Backups = crdt.Backups{Seconds: s.Seconds, Keep: s.Keep.String()}
		spec.Labels = Edits{Set: map[string]string{plan.BackupsLabel: plan.BackupsMade}}.ApplyTo(spec.Labels)
	}); err != nil {
		return err
	}
	w, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return err
	}
	if !w.author.HasRoomForSecrets(i.ID, []crdt.Secret{{Name: crdt.BackupsSecret}}) {
		return usererr.Errorf(api.ExitFailed, "your instances have too many secrets to add the one for the backups of %s", i.Name).
			Hint("delete secrets or instances that you do not need, and run the command again")
	}
	raws, err := w.sealValue(Secret{Name: crdt.BackupsSecret, Value: value})
	if err != nil {
		return err
	}
	return w.submit(ctx, raws)
}

// awaitSchedule waits until the nodes of the replicas follow the schedule with a sum.
func (c *Client) awaitSchedule(ctx context.Context, i api.Instance, replicas []api.Replica, sum string) error {
	deadline := time.Now().Add(scheduleTimeout)
	for _, r := range replicas {
		status, err := c.pollBackupStatus(ctx, i, r, func(s api.BackupStatus) bool { return s.Schedule == sum || time.Now().After(deadline) })
		if err != nil {
			return err
		}
		if status.Schedule != sum {
			return usererr.Errorf(api.ExitTimeout, "the schedule is signed, but node %s does not follow it yet", c.NodeName(ctx, r.Node)).Hint("form status %s", i.Name)
		}
		if status.Waits != "" {
			progress.Note(ctx, KindBackup, "the first backup of %s/%d waits, because %s", i.Name, r.Slot, status.Waits)
		}
	}
	return nil
}

// pollBackupStatus asks a replica's node until done is true. The status is zero while the node has none.
func (c *Client) pollBackupStatus(ctx context.Context, i api.Instance, r api.Replica, done func(api.BackupStatus) bool) (api.BackupStatus, error) {
	n, err := c.backupsAPI(ctx, r.Node)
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

// EndBackups removes an instance's schedule. Its backups stay. It returns their place, if it is known.
func (c *Client) EndBackups(ctx context.Context, i api.Instance) (to string, err error) {
	s, err := c.loadSchedule(ctx, i)
	if err != nil {
		return "", err
	}
	w, err := c.newSecretWriter(ctx, i)
	if err != nil {
		return "", err
	}
	raws, err := w.removeSecret(crdt.BackupsSecret)
	if spec, _ := FindSpec(w.author, i.ID); errors.Is(err, crdt.ErrNoSecret) && spec.Backups == (crdt.Backups{}) {
		return "", noScheduleError(i)
	} else if err != nil && !errors.Is(err, crdt.ErrNoSecret) {
		return "", err
	}
	if err := w.submit(ctx, raws); err != nil {
		return "", err
	}
	return s.Place.To, c.Change(ctx, i, func(spec *crdt.Spec) {
		spec.Backups, spec.Labels = crdt.Backups{}, Edits{Drop: []string{plan.BackupsLabel}}.ApplyTo(spec.Labels)
	})
}

// BackUpNow makes the next scheduled backup of one replica, or with slot -1 of each, and waits for it.
// With full, it uses nothing of earlier backups.
func (c *Client) BackUpNow(ctx context.Context, i api.Instance, slot int, full bool) (made []api.BackupStatus, err error) {
	if s, err := c.loadSchedule(ctx, i); err != nil {
		return nil, err
	} else if s.Instance == "" {
		return nil, noScheduleError(i)
	}
	replicas, err := c.backedUpReplicas(ctx, i, slot)
	if err != nil {
		return nil, err
	}
	step := progress.Start(ctx, KindBackup, "backing up "+i.Name)
	defer step.Done()
	for _, r := range replicas {
		before, err := c.pollBackupStatus(ctx, i, r, func(api.BackupStatus) bool { return true })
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
		status, err := c.pollBackupStatus(ctx, i, r, func(s api.BackupStatus) bool { return !s.Running })
		if err != nil {
			return made, err
		}
		if status.Failure != "" || status.Requested == before.Requested || status.Requested == "" {
			return made, usererr.Errorf(api.ExitFailed, "the backup of %s/%d did not succeed: %s", i.Name, r.Slot, cmp.Or(status.Failure, status.Waits, "its node has restarted, or no longer runs it")).
				Hint("form events %s", i.Name)
		}
		made = append(made, status)
	}
	return made, nil
}

// BackupStatuses asks the nodes of an instance about its scheduled backups. It returns nil if the instance
// has no schedule. A node that does not answer gives a status whose Waits says so.
func (c *Client) BackupStatuses(ctx context.Context, i api.Instance) (list []api.BackupStatus) {
	if i.Spec.Backups == (api.BackupSchedule{}) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, SurveyTimeout)
	defer cancel()
	for slot := range countWantedSlots(i) {
		var status api.BackupStatus
		r, err := c.volumeReplica(ctx, i, slot)
		if err == nil {
			status, err = c.pollBackupStatus(ctx, i, r, func(api.BackupStatus) bool { return true })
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

// MayAskNodes reports whether the caller can ask an instance's nodes about it without a password prompt.
func (c *Client) MayAskNodes(i api.Instance) bool {
	return !c.cfg.Keyless && (c.cfg.KeyNeedsPrompt == nil || !c.cfg.KeyNeedsPrompt()) && c.RequireOwner(i) == nil
}

// ParseEvery reads the time between two backups, which may also be a number of days.
func ParseEvery(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if number, isDays := strings.CutSuffix(text, "d"); isDays {
		var days uint64
		days, err = strconv.ParseUint(number, 10, 16)
		d = time.Duration(days) * 24 * time.Hour
	}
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
