package fogvm

import (
	"context"
	"path/filepath"
	"slices"
	"time"
)

// The host makes automatic checkpoints of each VM with volumes: one per Config.CheckpointEvery, and
// one before each release of another pack. It keeps all periodic ones for a day, and each day's
// last for autoDays. It keeps the newest autoReleases release checkpoints. Together they may use
// 1/autoShare of the space that would be free without them; the oldest are deleted first.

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
)

func (m *Manager) runAutoCheckpoints(ctx context.Context) {
	if m.cfg.CheckpointEvery <= 0 {
		return
	}
	tick := time.NewTicker(min(autoInterval, m.cfg.CheckpointEvery))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		m.takeDueCheckpoints(ctx)
	}
}

func (m *Manager) takeDueCheckpoints(ctx context.Context) {
	for _, s := range m.List() {
		if !s.HasVolumes || s.Phase != Running || ctx.Err() != nil {
			continue
		}
		list, err := m.Checkpoints(s.ID)
		if err == nil && !m.isCheckpointDue(list, s) {
			continue
		}
		if err == nil {
			err = m.takePeriodicCheckpoint(ctx, s.ID)
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("cannot make an automatic checkpoint", "instance", s.ID, "err", err)
		}
	}
	if err := m.pruneCheckpoints(); err != nil {
		m.log.Warn("checkpoints", "err", err)
	}
}

func (m *Manager) takePeriodicCheckpoint(ctx context.Context, id string) error {
	if err := m.lockCopying(ctx); err != nil {
		return err
	}
	defer m.copying.Unlock()
	_, err := m.autoCheckpoint(ctx, id, AutoPeriodic, "made every "+m.cfg.CheckpointEvery.String(), opCopy)
	return err
}

// isCheckpointDue reports whether CheckpointEvery has passed since the VM's start, its last
// periodic checkpoint and the last attempt.
func (m *Manager) isCheckpointDue(list []Checkpoint, s Status) bool {
	since := s.StartedAt
	for _, c := range list {
		if c.Auto == AutoPeriodic && c.Made.After(since) {
			since = c.Made
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lastAutoAttempt[s.ID].After(since) {
		since = m.lastAutoAttempt[s.ID]
	}
	return m.now().Sub(since) >= m.cfg.CheckpointEvery
}

// autoCheckpoint makes an automatic checkpoint and returns its name. It returns "" if there is no
// space or nothing has changed. It needs m.copying; see takeCheckpoint for op.
func (m *Manager) autoCheckpoint(ctx context.Context, id, auto, why, op string) (name string, err error) {
	now := m.now().UTC()
	m.mu.Lock()
	m.lastAutoAttempt[id] = now
	m.mu.Unlock()
	have, err := openCheckpoints(m.volumesOf(id))
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(have, savedCheckpoint.isChained) { // the first checkpoint contains the whole disk
		used, err := allocatedBytes(filepath.Join(m.volumesOf(id), diskFile))
		if err != nil {
			return "", err
		}
		_, sum, err := m.autoCheckpoints()
		if err != nil {
			return "", err
		}
		free, err := m.free()
		if err != nil {
			return "", err
		}
		if sum+used > (free+sum)/autoShare {
			m.log.Info("the volumes are too large for automatic checkpoints on this host", "instance", id, "needs", used, "free", free)
			return "", nil
		}
	}
	for { // two checkpoints may fall in the same second
		name = auto + "-" + now.Format("20060102-150405")
		if !slices.ContainsFunc(have, func(c savedCheckpoint) bool { return c.Name == name }) {
			break
		}
		now = now.Add(time.Second)
	}
	made, err := m.takeCheckpoint(ctx, Checkpoint{VM: id, Name: name, Why: why, Auto: auto}, op)
	if err != nil || !made {
		return "", err
	}
	return name, nil
}

// autoCheckpoints lists the automatic checkpoints of all VMs, oldest first, and sums their bytes.
func (m *Manager) autoCheckpoints() (out []Checkpoint, sum uint64, err error) {
	for _, s := range m.List() {
		list, err := m.Checkpoints(s.ID)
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

// pruneCheckpoints deletes expired automatic checkpoints, then the oldest until the rest fit.
func (m *Manager) pruneCheckpoints() error {
	list, _, err := m.autoCheckpoints()
	if err != nil {
		return err
	}
	for _, c := range expiredCheckpoints(list, m.now()) {
		if err := m.dropAuto(c, "it has expired"); err != nil {
			return err
		}
	}
	for {
		list, sum, err := m.autoCheckpoints()
		if err != nil || len(list) == 0 {
			return err
		}
		free, err := m.free()
		if err != nil || sum <= (free+sum)/autoShare {
			return err
		}
		if err := m.dropAuto(list[0], "automatic checkpoints use too much of the host's disk"); err != nil {
			return err
		}
	}
}

func (m *Manager) dropAuto(c Checkpoint, why string) error {
	m.log.Info("deleting a checkpoint", "instance", c.VM, "checkpoint", c.Name, "made", c.Made, "why", why)
	return m.DropCheckpoint(c.VM, c.Name)
}

// expiredCheckpoints expects list to be sorted oldest first.
func expiredCheckpoints(list []Checkpoint, now time.Time) (out []Checkpoint) {
	type day struct{ vm, date string }
	releases, days := map[string]int{}, map[day]bool{}
	for _, c := range slices.Backward(list) {
		if c.Auto == AutoRelease {
			if releases[c.VM]++; releases[c.VM] > autoReleases {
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
