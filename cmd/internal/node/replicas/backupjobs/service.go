// Package backupjobs makes the scheduled backups of a node's replicas.
//
// Guarantees: a node writes only where its operator allows. A replica that has no data, or has lost it
// with its previous node, is not backed up unasked, so that no empty backup displaces a good one. Old backups are deleted only after a new one is complete. One
// owner's slow store delays only that owner's backups.
//
// Not guaranteed: nobody backs up a replica that no node runs, or reports that as overdue.
package backupjobs

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Replica is a replica on this node whose instance has a schedule.
type Replica struct {
	VM     string // its ID
	Spec   appspec.Spec
	Slot   int
	Secret []byte // the value of crdt.BackupsSecret; nil: this node lacks it
	Waits  string // why it cannot be backed up now; "": it can
	// NoFolder is why the operator lets it write to no folder, or nil.
	NoFolder error
	// BeganHere is true if neither present copies nor a restore explain data from another node.
	BeganHere  bool
	HasVolumes bool
	Restored   bool // the owner has put a backup into its volumes
}

// Kinds of events.
const (
	KindMade    = "backup-made" // the first one, or the first after a problem
	KindFailed  = "backup-failed"
	KindOverdue = "backup-overdue"
	KindDamaged = "backup-damaged"
)

// Config configures a Service. Only Logger is optional.
type Config struct {
	Key    ed25519.PrivateKey // this node's
	File   string             // keeps the statuses across restarts
	Data   string             // the node's data folder
	Places Places
	Host   Host
	// Replicas returns false while the node does not know what it runs.
	Replicas func() ([]Replica, bool)
	OnEvent  func(r Replica, kind, text string) // must not block
	Logger   *slog.Logger
}

// Timing of backups.
const (
	lookInterval = time.Minute     // while there is any schedule
	waitInterval = 2 * time.Second // while a replica waits
	firstRetry   = 30 * time.Second
	maxRetry     = time.Hour
	// secretGrace is how long a schedule's secret may take to arrive.
	secretGrace = time.Minute
	// A backup is overdue once it is late by half its interval, and at least by minLateness.
	minLateness = 15 * time.Minute
)

// Service makes the backups. Its methods are safe for concurrent use.
type Service struct {
	diskChecks singleflight.Group // by folder
	cfg        Config
	wake       chan struct{}

	mu      sync.Mutex
	jobs    map[string]*job // by VM
	unsaved bool
}

// record is the part of a job that survives a restart.
type record struct {
	Since    time.Time `json:"since"` // when this node began to back up to Place
	Place    string    `json:"place"`
	Last     string    `json:"last,omitempty"`
	LastMade time.Time `json:"last_made,omitzero"`
	Lacks    string    `json:"lacks,omitempty"`
	Damaged  int       `json:"damaged,omitempty"`
	Failure  string    `json:"failure,omitempty"`
	Overdue  bool      `json:"overdue,omitempty"`
}

type job struct {
	record
	replica     Replica
	schedule    backup.Schedule
	unusable    error     // why there is no schedule
	changedAt   time.Time // of replica.Secret
	failures    int       // in a row
	retryAt     time.Time
	requested   *api.BackupRequest
	requestedID string             // of the last backup that was made on request
	cancel      context.CancelFunc // not nil while it works
	wasListed   bool
	isCleaning  bool
	trouble     string // of the running attempt
}

// New returns a Service. Call Run to start it.
func New(cfg Config) *Service {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &Service{cfg: cfg, wake: make(chan struct{}, 1), jobs: map[string]*job{}}
	var records map[string]record
	if err := jsonfile.ReadIfExists(cfg.File, &records); err != nil { // the places tell what the file would
		cfg.Logger.Warn("cannot read the statuses of backups", "file", cfg.File, "err", err)
	}
	for vm, r := range records {
		s.jobs[vm] = &job{record: r}
	}
	return s
}

// Kick makes the Service call Config.Replicas soon.
func (s *Service) Kick() { wakeup.Send(s.wake) }

// Run makes backups until ctx ends, and then returns nil.
func (s *Service) Run(ctx context.Context) error {
	var workers sync.WaitGroup
	defer workers.Wait()
	for {
		var again <-chan time.Time
		if wait := s.step(ctx, &workers); wait > 0 {
			again = time.After(wait)
		}
		s.saveRecords()
		if !wakeup.WaitEither(ctx, s.wake, again) {
			return nil
		}
	}
}

// step starts what is due. It returns the time until the next step, or 0 if only a Kick needs one.
func (s *Service) step(ctx context.Context, workers *sync.WaitGroup) (wait time.Duration) {
	replicas, known := s.cfg.Replicas()
	if !known {
		return waitInterval
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now, busy := time.Now(), map[stmt.Key]bool{}
	start := func(j *job, work func(context.Context)) {
		ctx, end := context.WithCancelCause(ctx)
		cancel := func() { end(series.ErrAbandoned) }
		j.cancel, busy[j.replica.Spec.Owner] = cancel, true
		workers.Go(func() {
			defer func() {
				s.mu.Lock()
				defer s.mu.Unlock()
				cancel()
				j.cancel, j.trouble, s.unsaved = nil, "", true
				s.Kick()
			}()
			work(ctx)
		})
	}
	listed := map[string]bool{}
	for _, r := range replicas {
		listed[r.VM] = true
		s.updateJob(r, now)
	}
	for vm, j := range s.jobs {
		switch {
		case j.cancel != nil:
			busy[j.replica.Spec.Owner] = true
			if !listed[vm] && !j.isCleaning {
				j.cancel()
			}
		case j.isCleaning:
			delete(s.jobs, vm)
			s.Kick() // its replica may have returned meanwhile
		case !listed[vm]:
			j.isCleaning = true
			start(j, func(context.Context) { s.cleanUp(vm) })
		}
	}
	// The longest wait comes first, so that an owner's frequent backups do not starve the others.
	for _, j := range slices.SortedFunc(maps.Values(s.jobs), func(a, b *job) int { return a.dueAt(now).Compare(b.dueAt(now)) }) {
		if j.isCleaning {
			continue
		}
		s.checkOverdue(j, now)
		next := lookInterval
		switch due := j.dueAt(now).Sub(now); {
		case j.replica.Waits != "" || j.unusable != nil:
			next = waitInterval
		case due > 0:
			next = min(due, lookInterval)
		case !busy[j.replica.Spec.Owner]:
			a := attempt{Config: s.cfg, Replica: j.replica, schedule: j.schedule, request: j.requested, isFirst: j.Last == ""}
			j.requested = nil
			start(j, func(ctx context.Context) { s.runAttempt(ctx, j, a) })
		}
		wait = min(cmp.Or(wait, next), next)
	}
	return wait
}

// updateJob needs mu.
func (s *Service) updateJob(r Replica, now time.Time) {
	j := s.jobs[r.VM]
	if j == nil {
		j = &job{Since: now}
		s.jobs[r.VM], s.unsaved = j, true
	}
	if j.wasListed && !j.replica.Restored && r.Restored { // a restore may have mended the failure
		j.retryAt = time.Time{}
	}
	isNew := !j.wasListed || !slices.Equal(j.replica.Secret, r.Secret)
	j.replica, j.wasListed = r, true
	if isNew {
		j.changedAt, j.failures, j.retryAt = now, 0, time.Time{}
		j.schedule, j.unusable = backup.ParseSchedule(r.Secret, r.Spec.ID)
		if r.Secret == nil {
			j.unusable = fmt.Errorf("the node lacks the place and its credentials; run form secret sync %s, or set the schedule again", r.Spec.Name)
		}
		if j.cancel != nil && r.Secret != nil { // its place or credentials may be the reason for the change
			j.cancel()
		}
	}
	if to := j.schedule.Place; j.unusable == nil && j.Place != to.To+" "+to.Endpoint {
		j.record, s.unsaved = record{Since: now, Place: to.To + " " + to.Endpoint}, true
	}
	if j.unusable != nil && now.Sub(j.changedAt) >= secretGrace {
		s.setFailure(j, j.unusable.Error())
	}
}

func (j *job) every() time.Duration {
	if j.unusable != nil {
		return time.Duration(j.replica.Spec.Backups.Seconds) * time.Second
	}
	return j.schedule.Every()
}

func (j *job) dueAt(now time.Time) time.Time {
	switch {
	case j.requested != nil:
		return time.Time{}
	case j.failures > 0:
		return j.retryAt
	case j.Last == "" || j.LastMade.After(now) || j.Failure != "" && j.retryAt.IsZero(): // a new schedule may mend the failure
		return time.Time{}
	}
	return j.LastMade.Add(j.every())
}

// checkOverdue needs mu.
func (s *Service) checkOverdue(j *job, now time.Time) {
	overdue := now.Sub(cmp.Or(j.LastMade, j.Since)) > j.every()+max(j.every()/2, minLateness)
	if overdue && !j.Overdue {
		s.cfg.OnEvent(j.replica, KindOverdue,
			fmt.Sprintf("is overdue with the backup of %s: %s", j.name(), cmp.Or(j.trouble, j.Failure, j.replica.Waits, "it has not finished yet")))
	}
	if overdue != j.Overdue {
		j.Overdue, s.unsaved = overdue, true
	}
}

func (j *job) name() string { return fmt.Sprintf("%s/%d", j.replica.Spec.Name, j.replica.Slot) }

// setFailure needs mu. Only the first failure in a row is an event.
func (s *Service) setFailure(j *job, why string) {
	why = fmt.Sprintf("%.600s", why)
	if j.Failure == "" {
		s.cfg.OnEvent(j.replica, KindFailed, fmt.Sprintf("could not complete the backup of %s: %s", j.name(), why))
	}
	if j.Failure != why {
		j.Failure, s.unsaved = why, true
	}
}

func (s *Service) runAttempt(ctx context.Context, j *job, a attempt) {
	var out outcome
	func() {
		defer panics.Contain(panics.Stream, func(err error) { out.err = err })
		out = a.run(progress.WithObserver(ctx, func(e progress.Event) {
			s.mu.Lock()
			defer s.mu.Unlock()
			j.trouble = ""
			if e.Kind == place.KindTrouble {
				j.trouble = e.Text
			}
		}))
	}()
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil { // the node stops, the replica has left, or the schedule has changed
		j.requested = cmp.Or(j.requested, a.request)
		return
	}
	now := time.Now()
	if out.newest.ID != "" {
		if out.isNew && out.err == nil && (j.Last == "" || j.Failure != "" || j.Overdue) {
			s.cfg.OnEvent(j.replica, KindMade, fmt.Sprintf("made backup %s of %s", out.newest.ID, j.name()))
		}
		j.Last, j.LastMade = out.newest.ID, out.newest.Made
	}
	if out.isNew || out.err == nil {
		j.Lacks, j.failures, j.retryAt = out.lacks, 0, now
	}
	if out.isNew && out.err == nil {
		if out.damaged > j.Damaged {
			s.cfg.OnEvent(j.replica, KindDamaged,
				fmt.Sprintf("found damage in %d of the earlier backups of %s; to list them: form backups ls %s", out.damaged, j.name(), a.Spec.Name))
		}
		j.Damaged = out.damaged
	}
	if out.isNew && a.request != nil {
		j.requestedID = out.newest.ID
	}
	if out.err == nil {
		j.Failure = ""
	} else {
		s.setFailure(j, out.err.Error())
		if !out.isNew {
			j.retryAt = now.Add(min(firstRetry<<min(j.failures, 10), maxRetry, j.every()))
			j.failures++
		}
	}
	if out.err != nil {
		s.cfg.Logger.Warn("cannot complete a backup", "instance", a.Spec.ID, "slot", a.Slot, "err", out.err)
	}
	s.checkOverdue(j, now)
}

// cleanUp deletes the checkpoint of a replica that has left, or has no schedule any more.
func (s *Service) cleanUp(vm string) {
	if err := errors.Join(dropCheckpoints(s.cfg.Host, vm, ""), series.RemoveDraft(s.cfg.draftFile(vm))); err != nil {
		s.cfg.Logger.Warn("cannot delete the checkpoint of the last backup", "instance", vm, "err", err)
	}
}

func (s *Service) saveRecords() {
	s.mu.Lock()
	records, unsaved := map[string]record{}, s.unsaved
	for vm, j := range s.jobs {
		if !j.isCleaning {
			records[vm] = j.record
		}
	}
	s.unsaved = false
	s.mu.Unlock()
	if !unsaved {
		return
	}
	if err := jsonfile.Write(s.cfg.File, records); err != nil { // after a restart, the places tell what the file would
		s.cfg.Logger.Warn("cannot save the statuses of backups", "file", s.cfg.File, "err", err)
	}
}

// Statuses returns the statuses of an instance's replicas by slot, or with "" those of all instances.
func (s *Service) Statuses(instance string) []api.BackupStatus {
	list, places := s.listStatuses(instance)
	for n := range list {
		list[n].SameDisk = s.isOnDataDisk(places[n])
	}
	slices.SortFunc(list, func(a, b api.BackupStatus) int { return a.Slot - b.Slot })
	return list
}

// listStatuses also returns the place of each status.
func (s *Service) listStatuses(instance string) (list []api.BackupStatus, places []place.Address) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.jobs {
		if !j.wasListed || j.isCleaning || instance != "" && j.replica.Spec.ID != instance {
			continue
		}
		status := api.BackupStatus{
			Slot: j.replica.Slot, Last: j.Last, Requested: j.requestedID, Running: j.cancel != nil || j.requested != nil,
			Failure: j.Failure, Trouble: j.trouble, Waits: j.replica.Waits, Lacks: j.Lacks, Damaged: j.Damaged, Overdue: j.Overdue,
		}
		if j.Last != "" {
			status.LastMade = new(j.LastMade)
		}
		sum := sha256.Sum256(j.replica.Secret)
		if j.unusable == nil {
			status.Schedule, status.Follows = hex.EncodeToString(sum[:]), api.BackupSchedule{EverySeconds: j.schedule.Seconds, Keep: j.schedule.Keep.String()}
		} else {
			status.Waits = j.unusable.Error()
		}
		status.SameDiskAccepted = j.schedule.SameDisk
		list, places = append(list, status), append(places, j.schedule.Place)
	}
	return list, places
}

// Request makes a replica's next backup due now. Errors are Problems.
func (s *Service) Request(instance string, r api.BackupRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.jobs {
		switch {
		case j.isCleaning || j.replica.Spec.ID != instance || j.replica.Slot != r.Slot:
		case j.unusable != nil:
			return api.Problemf(api.ExitFailed, "%s cannot be backed up: %v", j.name(), j.unusable)
		case j.replica.Waits != "":
			return api.Problemf(api.ExitFailed, "%s cannot be backed up: %s", j.name(), j.replica.Waits)
		default:
			r.Full = r.Full || j.requested != nil && j.requested.Full
			j.requested = &r
			s.Kick()
			return nil
		}
	}
	return api.Problemf(api.ExitNotFound, "this node makes no backups of replica %d of %s", r.Slot, instance)
}
