package disks

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// The host makes automatic checkpoints of each VM with volumes, or with data on its disk: one per Options.CheckpointEvery, and
// one before each release of another pack. It keeps all periodic ones for a day, and each day's
// last for autoDays. It keeps the newest autoReleases release checkpoints, and those of findFirstTries.
// Together they may use 1/autoShare of the space that would be free without them; the oldest are deleted first.

// Values of Checkpoint.Auto.
const (
	AutoPeriodic = "hour"
	AutoRelease  = "release"
)

const (
	autoReleases = 5
	autoDays     = 7
	autoShare    = 4
	autoInterval = time.Minute
	retryWithin  = time.Hour // a release that follows another so soon may be a further try
)

func (s *Store) runAutoCheckpoints(ctx context.Context) {
	if s.checkpointEvery <= 0 {
		return
	}
	var rounds sync.WaitGroup
	defer rounds.Wait()
	for range wakeup.Every(ctx, min(autoInterval, s.checkpointEvery)) {
		rounds.Go(func() { s.TakeDueCheckpoints(ctx) }) // a long copy must not delay the next round
	}
}

// TakeDueCheckpoints makes the periodic checkpoints that are due, all at once, and then calls
// PruneCheckpoints.
func (s *Store) TakeDueCheckpoints(ctx context.Context) {
	var copies sync.WaitGroup
	for _, r := range s.host.Replicas() {
		if !r.HasVolumes && r.Written != codes.WrittenData || !r.Running {
			continue
		}
		copies.Go(func() {
			if err := s.takeIfDue(ctx, r); err != nil && ctx.Err() == nil {
				s.log.Warn("cannot make an automatic checkpoint", "instance", r.ID, "err", err)
			}
		})
	}
	copies.Wait()
	if err := s.PruneCheckpoints(); err != nil {
		s.log.Warn("checkpoints", "err", err)
	}
}

func (s *Store) takeIfDue(ctx context.Context, r Replica) error {
	list, err := s.Checkpoints(r.ID)
	if err != nil || !s.isCheckpointDue(list, r) {
		return err
	}
	return s.TakePeriodicCheckpoint(ctx, r.ID)
}

// TakePeriodicCheckpoint makes a periodic checkpoint, even if none is due. It leaves a VM whose
// volumes are busy to a later call.
func (s *Store) TakePeriodicCheckpoint(ctx context.Context, id string) error {
	unlock, ok := s.TryLock(id)
	if !ok {
		return nil
	}
	defer unlock()
	r, err := s.host.FindReplica(id)
	if err == nil {
		_, err = s.autoCheckpoint(ctx, id, AutoPeriodic, "made every "+s.checkpointEvery.String(), modeOf(r.Written == codes.WrittenData))
	}
	return err
}

// isCheckpointDue reports whether CheckpointEvery has passed since the VM's start, its last
// periodic checkpoint and the last attempt.
func (s *Store) isCheckpointDue(list []Checkpoint, r Replica) bool {
	since := r.StartedAt
	for _, c := range list {
		if c.Auto == AutoPeriodic && c.Made.After(since) {
			since = c.Made
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lastAutoAttempt[r.ID].After(since) {
		since = s.lastAutoAttempt[r.ID]
	}
	return s.Now().Sub(since) >= s.checkpointEvery
}

// autoCheckpoint makes an automatic checkpoint and returns its name. It returns "" if there is no
// space or nothing has changed. It needs the replica's lock.
func (s *Store) autoCheckpoint(ctx context.Context, id, auto, why string, mode copyMode) (name string, err error) {
	now := s.Now().UTC()
	s.mu.Lock()
	maps.DeleteFunc(s.lastAutoAttempt, func(_ string, at time.Time) bool { return now.Sub(at) >= s.checkpointEvery })
	s.lastAutoAttempt[id] = now
	s.mu.Unlock()
	have, err := openCheckpoints(s.VolumesOf(id))
	if err != nil {
		return "", err
	}
	var whole []string // the first checkpoint of a part contains all of it
	for _, p := range s.partsToCopy(id, mode) {
		if size, _ := diskSizes(s.pathOf(id, p)); len(chainOf(have, p, size)) == 0 {
			whole = append(whole, s.pathOf(id, p))
		}
	}
	if len(whole) > 0 {
		used, err := allocatedBytes(whole...)
		if err != nil {
			return "", err
		}
		if ok, err := s.admitFirstAuto(id, used); !ok && err == nil && mode&copyWithDisk != 0 && len(s.partsToCopy(id, mode)) > 1 {
			return s.autoCheckpoint(ctx, id, auto, why, mode&^copyWithDisk) // the volumes alone may fit
		} else if !ok {
			return "", err
		}
		defer s.firstAuto.Add(-int64(used))
	}
	for { // two checkpoints may fall in the same second
		name = auto + "-" + now.Format("20060102-150405")
		if !slices.ContainsFunc(have, func(c savedCheckpoint) bool { return c.Name == name }) {
			break
		}
		now = now.Add(time.Second)
	}
	made, err := s.takeCheckpoint(ctx, Checkpoint{VM: id, Name: name, Why: why, Auto: auto}, mode)
	if err != nil || !made {
		return "", err
	}
	return name, nil
}

// partsToCopy returns the parts that a checkpoint would have.
func (s *Store) partsToCopy(id string, mode copyMode) []part {
	switch r, _ := s.host.FindReplica(id); { // the checkpoint reports a VM that is gone
	case mode&copyWithDisk == 0:
		return []part{volumesPart}
	case r.VolumeBytes == 0:
		return []part{diskPart}
	}
	return []part{volumesPart, diskPart}
}

// admitFirstAuto adds bytes to firstAuto, if they fit into the share of automatic checkpoints.
func (s *Store) admitFirstAuto(id string, bytes uint64) (ok bool, err error) {
	s.admitting.Lock()
	defer s.admitting.Unlock()
	others := uint64(s.firstAuto.Load())
	_, sum, err := s.autoCheckpoints()
	if err != nil {
		return false, err
	}
	free, err := s.Free()
	if err != nil {
		return false, err
	}
	if sum+others+bytes > (free+sum)/autoShare {
		s.log.Info("the data is too large for automatic checkpoints on this host", "instance", id, "needs", bytes, "free", free)
		return false, nil
	}
	s.firstAuto.Add(int64(bytes))
	return true, nil
}

// autoCheckpoints lists the automatic checkpoints of all VMs, oldest first, and sums their bytes.
func (s *Store) autoCheckpoints() (out []Checkpoint, sum uint64, err error) {
	for _, r := range s.host.Replicas() {
		list, err := s.Checkpoints(r.ID)
		if err != nil {
			return nil, 0, err
		}
		for _, c := range list {
			if c.Auto != "" {
				out, sum = append(out, c), sum+c.Used
			}
		}
	}
	slices.SortStableFunc(out, func(a, b Checkpoint) int { return a.Made.Compare(b.Made) })
	return out, sum, nil
}

// PruneCheckpoints deletes expired automatic checkpoints, then the oldest until the rest fit. It
// waits for no copy: what a busy VM must give up is left to a later call, and no other VM loses a
// newer checkpoint instead.
func (s *Store) PruneCheckpoints() error {
	s.pruning.Lock() // two at once would both free the same missing space
	defer s.pruning.Unlock()
	list, _, err := s.autoCheckpoints()
	if err != nil {
		return err
	}
	for _, c := range slices.DeleteFunc(expiredCheckpoints(list, s.Now()), s.isNeeded) {
		if _, err := s.dropAuto(c, "it has expired"); err != nil {
			return err
		}
	}
	for {
		list, sum, err := s.autoCheckpoints()
		if err != nil || len(list) == 0 {
			return err
		}
		free, err := s.freeWithoutCopies()
		if err != nil || sum <= (free+sum)/autoShare {
			return err
		}
		oldest := slices.IndexFunc(list, func(c Checkpoint) bool { return !s.isNeeded(c) })
		if oldest < 0 {
			return nil
		}
		if dropped, err := s.dropAuto(list[oldest], "automatic checkpoints use too much of the host's disk"); !dropped {
			return err
		}
	}
}

func (s *Store) dropAuto(c Checkpoint, why string) (dropped bool, err error) {
	unlock, ok := s.TryLock(c.VM)
	if !ok {
		return false, nil
	}
	defer unlock()
	s.log.Info("deleting a checkpoint", "instance", c.VM, "checkpoint", c.Name, "made", c.Made, "why", why)
	err = s.dropUnlessNeeded(c.VM, c.Name)
	return err == nil, err
}

// expiredCheckpoints expects list to be sorted oldest first.
func expiredCheckpoints(list []Checkpoint, now time.Time) (out []Checkpoint) {
	type day struct{ vm, date string }
	releases, days, isFirstTry := map[string]int{}, map[day]bool{}, findFirstTries(list, now)
	for _, c := range slices.Backward(list) {
		if c.Auto == AutoRelease {
			if releases[c.VM]++; releases[c.VM] > autoReleases && !isFirstTry[c] {
				out = append(out, c)
			}
			continue
		}
		of := day{c.VM, c.Made.Format(time.DateOnly)}
		age := now.Sub(c.Made)
		if age > 24*time.Hour && days[of] || age > autoDays*24*time.Hour {
			out = append(out, c)
		}
		days[of] = true
	}
	return out
}

// findFirstTries returns the release checkpoints from before a series of tries. A release that fails makes two, one of
// them for its undo, and may damage the data. A few more tries would thus push out the only checkpoint without damage.
// A series counts for autoDays, and while one of the newest checkpoints has its pack. list is sorted oldest first.
func findFirstTries(list []Checkpoint, now time.Time) map[Checkpoint]bool {
	type packOfVM struct{ vm, pack string }
	releases := lists.Filter(list, func(c Checkpoint) bool { return c.Auto == AutoRelease && c.Pack != "" })
	newest, isRecent := map[string]int{}, map[packOfVM]bool{}
	for _, c := range slices.Backward(releases) {
		if newest[c.VM]++; newest[c.VM] <= autoReleases {
			isRecent[packOfVM{c.VM, c.Pack}] = true
		}
	}
	firsts, lastMade := map[Checkpoint]bool{}, map[packOfVM]time.Time{}
	for _, c := range releases {
		of := packOfVM{c.VM, c.Pack}
		firsts[c] = isRecent[of] && c.Made.Sub(lastMade[of]) > retryWithin && now.Sub(c.Made) <= autoDays*24*time.Hour
		lastMade[of] = c.Made
	}
	return firsts
}
