package fogvm

import (
	"context"
	"path/filepath"
	"slices"
	"time"
)

// Checkpoints that this host makes by itself: of each VM with volumes one in every
// Config.CheckpointEvery, and one before a release with other files. Of the former all of a
// day stay, and then the last of each day for a week; of the latter the newest
// autoReleases. All of them together take at most an autoShare of the room that the host's
// disk would have without them; the oldest go first.

// Why a checkpoint was made that nobody asked for.
const (
	AutoHour    = "hour"
	AutoRelease = "release"
)

const (
	autoReleases = 5
	autoDays     = 7
	autoShare    = 4
	// autoInterval is how often this is looked at.
	autoInterval = time.Minute
)

// keepCheckpoints makes and deletes them until ctx ends.
func (m *Manager) keepCheckpoints(ctx context.Context) {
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
		m.checkpointsByTheHour(ctx)
	}
}

func (m *Manager) checkpointsByTheHour(ctx context.Context) {
	for _, s := range m.List() {
		if !s.HasVolumes || s.Phase != Running || ctx.Err() != nil {
			continue
		}
		list, err := m.Checkpoints(s.ID)
		if err == nil && !m.due(list, s) {
			continue
		}
		if err == nil {
			err = m.checkpointOfTheHour(ctx, s.ID)
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("no checkpoint is made", "instance", s.ID, "error", err)
		}
	}
	if err := m.thinCheckpoints(); err != nil {
		m.log.Warn("checkpoints", "error", err)
	}
}

func (m *Manager) checkpointOfTheHour(ctx context.Context, id string) error {
	if err := m.awaitCopying(ctx); err != nil {
		return err
	}
	defer m.copying.Unlock()
	_, err := m.autoCheckpoint(ctx, id, AutoHour, "made every "+m.cfg.CheckpointEvery.String(), opCopy)
	return err
}

// due says whether a VM's volumes want a checkpoint: the VM, and the last try for one, are
// old enough.
func (m *Manager) due(list []Checkpoint, s Status) bool {
	since := s.StartedAt
	for _, c := range list {
		if c.Auto == AutoHour && c.Made.After(since) {
			since = c.Made
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tried[s.ID].After(since) {
		since = m.tried[s.ID]
	}
	return m.now().Sub(since) >= m.cfg.CheckpointEvery
}

// autoCheckpoint makes one if the room for such checkpoints allows it, and returns its name;
// empty: there is none, or none was needed. It is for who holds copying; see takeCheckpoint
// for op.
func (m *Manager) autoCheckpoint(ctx context.Context, id, auto, why, op string) (name string, err error) {
	now := m.now().UTC()
	m.mu.Lock()
	m.tried[id] = now
	m.mu.Unlock()
	have, err := openCheckpoints(m.volumesOf(id))
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(have, savedCheckpoint.chained) { // the first has all of the volumes
		used, err := diskUse(filepath.Join(m.volumesOf(id), diskFile))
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
			m.log.Info("its volumes are too large for this host to make checkpoints by itself", "instance", id, "needs", used, "free", free)
			return "", nil
		}
	}
	for { // two of one second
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

// autoCheckpoints lists those of all VMs here, the oldest first, and what they take.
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

// thinCheckpoints deletes those whose time has come, and the oldest while all take too much.
func (m *Manager) thinCheckpoints() error {
	list, _, err := m.autoCheckpoints()
	if err != nil {
		return err
	}
	for _, c := range outlived(list, m.now()) {
		if err := m.dropAuto(c, "its time is over"); err != nil {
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
		if err := m.dropAuto(list[0], "such checkpoints take too much of the host's disk"); err != nil {
			return err
		}
	}
}

func (m *Manager) dropAuto(c Checkpoint, why string) error {
	m.log.Info("a checkpoint is deleted", "instance", c.VM, "checkpoint", c.Name, "made", c.Made, "why", why)
	return m.DropCheckpoint(c.VM, c.Name)
}

// outlived are those of a list, the oldest first, that are not to be kept any longer.
func outlived(list []Checkpoint, now time.Time) (out []Checkpoint) {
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
