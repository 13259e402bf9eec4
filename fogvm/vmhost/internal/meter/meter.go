// Package meter counts what one VM uses on its host, from the start of its shim to the end.
//
// The shim counts, because it outlives formd and sees its VM end. It reads /proc and QEMU's monitor: a node
// without root has no cgroups, and those do not see the guest's network.
//
// Guarantees: no figure comes from the guest, except whether it is ready. A run's counters never
// decrease. They are saved outside the VM's folder, so they outlive the VM until [Forget].
//
// Not guaranteed: that a saved reading survives a power cut.
package meter

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/internal/durable"
)

// Values of Reading.Source.
const (
	Measured = "measured"
	Fake     = "fake" // no VM runs; there are only times
)

// Reading is what a VM has used during one run. A run includes the reboots of its guest.
type Reading struct {
	Run    string `json:"run"` // random
	Source string `json:"source"`
	Ended  bool   `json:"ended,omitempty"` // this is the run's last reading

	VM          string `json:"vm"` // its ID
	Owner       string `json:"owner,omitempty"`
	Name        string `json:"name,omitempty"`
	Pack        string `json:"pack,omitempty"`
	VCPU        int    `json:"vcpu"`
	MemoryBytes uint64 `json:"memory_bytes"`

	Counters
	Running           time.Duration `json:"running"`
	Ready             time.Duration `json:"ready"`
	MemoryByteSeconds float64       `json:"memory_byte_seconds"`
	ResidentBytes     uint64        `json:"resident_bytes"` // now
}

// Counters are the figures that only grow.
type Counters struct {
	CPU      time.Duration `json:"cpu"`
	Read     uint64        `json:"read"` // bytes, like the following
	Written  uint64        `json:"written"`
	Received uint64        `json:"received"`
	Sent     uint64        `json:"sent"`
}

// Plus returns the sums.
func (c Counters) Plus(d Counters) Counters {
	return Counters{c.CPU + d.CPU, c.Read + d.Read, c.Written + d.Written, c.Received + d.Received, c.Sent + d.Sent}
}

// Max returns the larger value of each counter.
func (c Counters) Max(d Counters) Counters {
	return Counters{max(c.CPU, d.CPU), max(c.Read, d.Read), max(c.Written, d.Written), max(c.Received, d.Received), max(c.Sent, d.Sent)}
}

// Meter keeps the Reading of one run. It is safe for concurrent use.
type Meter struct {
	saving sync.Mutex // lock before mu

	mu                 sync.Mutex
	reading            Reading
	at                 time.Time // up to which the reading's times are counted
	isRunning, isReady bool
}

// New begins a run of the VM that r describes.
func New(r Reading) *Meter {
	r.Run = rand.Text()
	return &Meter{reading: r, at: time.Now()}
}

// advance counts the time since the last call. The caller holds m.mu.
func (m *Meter) advance() {
	now := time.Now()
	passed := now.Sub(m.at)
	if m.isRunning && !m.reading.Ended {
		m.reading.Running += passed
		m.reading.MemoryByteSeconds += float64(m.reading.ResidentBytes) * passed.Seconds()
		if m.isReady {
			m.reading.Ready += passed
		}
	}
	m.at = now
}

// SetState says which times count from now on.
func (m *Meter) SetState(isRunning, isReady bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	m.isRunning, m.isReady = isRunning, isReady
}

// Record notes the counters since the start of the run, and the memory in use now.
func (m *Meter) Record(c Counters, residentBytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	if !m.reading.Ended {
		m.reading.Counters, m.reading.ResidentBytes = m.reading.Max(c), residentBytes
	}
}

// Reading returns the reading of this moment.
func (m *Meter) Reading() Reading {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	return m.reading
}

// savedReading names the process that keeps the reading up to date.
type savedReading struct {
	Reading
	Process process `json:"process"`
}

const fileSuffix = ".json"

// Save writes the reading into dir. It does nothing if dir is missing, because nobody collects readings then.
func (m *Meter) Save(dir string) (isSaved bool, _ error) {
	m.saving.Lock()
	defer m.saving.Unlock()
	if r := m.Reading(); !r.Ended { // the last reading must not return after Forget
		return save(dir, r)
	}
	return false, nil
}

// End makes the reading final, and saves it like Save.
func (m *Meter) End(dir string) error {
	m.saving.Lock()
	defer m.saving.Unlock()
	m.mu.Lock()
	m.advance()
	m.reading.Ended, m.reading.ResidentBytes = true, 0
	m.mu.Unlock()
	_, err := save(dir, m.Reading())
	return err
}

func save(dir string, r Reading) (isSaved bool, _ error) {
	self, err := identifyProcess(os.Getpid())
	if err != nil {
		return false, err
	}
	if err = durable.WriteJSON(filepath.Join(dir, r.Run+fileSuffix), savedReading{r, self}); errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// Load returns the readings in dir, and creates dir if it is missing. The reading of a process that
// has died counts as final. Load deletes a file that a crash has damaged, and reports that.
func Load(dir string) (readings []Reading, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if !strings.HasSuffix(path, fileSuffix) {
			if info, statErr := e.Info(); statErr == nil && time.Since(info.ModTime()) > time.Hour { // a crash has left it
				err = errors.Join(err, os.Remove(path))
			}
			continue
		}
		r, loadErr := loadReading(path)
		if _, isIO := errors.AsType[*fs.PathError](loadErr); loadErr != nil && !isIO {
			loadErr = errors.Join(loadErr, os.Remove(path))
		}
		err = errors.Join(err, loadErr)
		if loadErr == nil {
			readings = append(readings, r)
		}
	}
	return readings, err
}

func loadReading(path string) (Reading, error) {
	var saved savedReading
	err := durable.ReadJSON(path, &saved)
	if err == nil && !saved.Ended && saved.Process.hasEnded() {
		err = durable.ReadJSON(path, &saved) // the process may have saved once more
		saved.Ended, saved.ResidentBytes = true, 0
	}
	return saved.Reading, err
}

// Forget deletes the saved reading of a run.
func Forget(dir, run string) error {
	if err := os.Remove(filepath.Join(dir, filepath.Base(run)+fileSuffix)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// process identifies a process, also after its number is used again.
type process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // in ticks since the host's boot
}

func identifyProcess(pid int) (process, error) {
	stat, err := statProcess(pid)
	return process{pid, stat.Starttime}, err
}

func (p process) hasEnded() bool {
	stat, err := statProcess(p.PID)
	return errors.Is(err, fs.ErrNotExist) || err == nil && (stat.Starttime != p.Start || stat.State == "Z")
}

func statProcess(pid int) (stat procfs.ProcStat, err error) {
	p, err := procfs.NewProc(pid)
	if err == nil {
		stat, err = p.Stat()
	}
	if err != nil {
		return stat, fmt.Errorf("measure process %d: %w", pid, err)
	}
	return stat, nil
}

// OwnCPU returns the CPU time of this process, and of the children that it has waited for.
func OwnCPU() (time.Duration, error) {
	var self, children syscall.Rusage
	err := errors.Join(syscall.Getrusage(syscall.RUSAGE_SELF, &self), syscall.Getrusage(syscall.RUSAGE_CHILDREN, &children))
	return time.Duration(self.Utime.Nano() + self.Stime.Nano() + children.Utime.Nano() + children.Stime.Nano()), err
}

// MeasureProcess returns the CPU time and the resident memory of a process. It needs no privilege.
func MeasureProcess(pid int) (cpu time.Duration, residentBytes uint64, err error) {
	stat, err := statProcess(pid)
	return time.Duration(stat.CPUTime() * float64(time.Second)), uint64(stat.ResidentMemory()), err
}
