package ledger

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

const (
	// A longer time between two samples is an outage of formd.
	maxSampleGap = 5 * time.Minute
	// A larger difference between the wall clock and the time that has passed is a jump of that clock.
	maxClockDrift = 2 * time.Minute
	// The account remembers a run for this long after its last reading, so that it is not counted again.
	endedRunMemory = time.Hour
	lostRunMemory  = 7 * 24 * time.Hour
)

// sample is what the host has measured at one moment.
type sample struct {
	wall     time.Time
	uptime   time.Duration
	boot     string
	runs     []vmhost.VMUsage
	storage  []vmhost.Storage
	describe func(instance string) (string, stmt.Key)
}

// state is the part of an account that is saved.
type state struct {
	// The clocks at the last sample. Wall is in Unix milliseconds, and 0 before the first sample.
	Wall   int64         `cbor:"wall"`
	Uptime time.Duration `cbor:"uptime"`
	Boot   string        `cbor:"boot"`
	// Age is how long the ledger has been running. Receipts expire by this clock, which cannot jump.
	Age time.Duration `cbor:"age"`

	From int64       `cbor:"from"` // the start of the open period, in Unix seconds
	Open []ownerLine `cbor:"open"`

	Runs map[string]run `cbor:"runs"`
	// Stored has, for each VM's ID, the amounts that its files added per second at the last sample.
	Stored map[string]receipt.Amounts `cbor:"stored"`
}

type ownerLine struct {
	Owner stmt.Key     `cbor:"owner"`
	Line  receipt.Line `cbor:"line"`
}

type run struct {
	Counted receipt.Amounts `cbor:"counted"`
	Ended   bool            `cbor:"ended,omitempty"`
	Missed  time.Duration   `cbor:"missed,omitempty"` // since its last reading
}

// period is a closed period whose receipts are not yet signed.
type period struct {
	from, to int64
	lines    []ownerLine
}

// account turns samples into the lines of receipts and the points of the history. It touches no file.
type account struct {
	state
	openIndex map[lineKey]int // into Open
	due       []period
	points    map[pointKey]point // not yet saved
	isChanged bool
	isSaveDue bool
}

type lineKey struct {
	owner stmt.Key
	receipt.Subject
}

func newAccount(s state) *account {
	a := &account{state: s, openIndex: map[lineKey]int{}, points: map[pointKey]point{}}
	if a.Runs == nil {
		a.Runs = map[string]run{}
	}
	for i, l := range s.Open {
		a.openIndex[lineKey{l.Owner, l.Line.Subject}] = i
	}
	return a
}

// add counts what is new in s, and returns the replicas that are on the node now. before is the result of the
// last call. The first sample of a new account counts nothing: a lost database may have counted it already.
func (a *account) add(s sample, before []replicaNow) []replicaNow {
	isFirst, last := a.Wall == 0, time.UnixMilli(a.Wall)
	// end is the time now, by the clock of the open period. A host that was off has served nothing.
	passed, end, isOutage := time.Duration(0), s.wall, true
	if s.boot == a.Boot && s.uptime >= a.Uptime {
		passed = s.uptime - a.Uptime
		isOutage = passed > maxSampleGap
		if s.wall.Sub(last.Add(passed)).Abs() > maxClockDrift {
			end = last.Add(passed)
		}
	} else if end.Before(last) {
		end = last
	}
	closes := isFirst || !end.Equal(s.wall) || end.Unix()/3600 > a.From/3600
	if closes && isOutage {
		a.closePeriod(last)
	}
	step := sampleStep{
		account: a, sample: s, passed: passed, replicas: map[replicaKey]*replicaNow{}, packs: map[replicaKey]receipt.Subject{}, countsRuns: !isFirst,
	}
	step.addRuns()
	step.addStorage()
	if !isOutage {
		a.Age += passed
		a.addPoints(last, passed, step.replicas)
	}
	if closes {
		a.closePeriod(end)
		a.From = clampTime(s.wall)
	}
	a.isChanged = a.isChanged || len(step.replicas) > 0
	a.isSaveDue = a.isSaveDue || closes || len(a.due) > 0 || a.isChanged && s.wall.Unix()/60 != last.Unix()/60
	a.Wall, a.Uptime, a.Boot = s.wall.UnixMilli(), s.uptime, s.boot
	return step.present(before)
}

func clampTime(t time.Time) int64 { return min(max(t.Unix(), 0), stmt.MaxTime) }

func (a *account) closePeriod(end time.Time) {
	to := max(a.From, clampTime(end))
	if len(a.Open) > 0 {
		a.due = append(a.due, period{a.From, to, a.Open})
	}
	a.From, a.Open = to, nil
	clear(a.openIndex)
}

func (a *account) addLine(key lineKey, amounts receipt.Amounts) {
	if amounts == (receipt.Amounts{}) {
		return
	}
	i, ok := a.openIndex[key]
	if !ok {
		if len(a.Open) == receipt.MaxLines { // an empty period, so that the next receipt does not overlap it
			a.closePeriod(time.Unix(a.From, 0))
		}
		i, a.Open = len(a.Open), append(a.Open, ownerLine{key.owner, receipt.Line{Subject: key.Subject}})
		a.openIndex[key] = i
	}
	a.Open[i].Line.Amounts = a.Open[i].Line.Plus(amounts)
}

type replicaKey struct {
	owner    stmt.Key
	instance string
	slot     uint8
}

func (k replicaKey) isSelected(o api.UsageOptions) bool {
	return (o.Owner.IsZero() || o.Owner == k.owner) && (o.Instance == "" || o.Instance == k.instance)
}

// replicaNow is one replica at the last sample.
type replicaNow struct {
	api.ReplicaLoad
	added  receipt.Amounts // by that sample
	total  receipt.Amounts // since formd has started, or the replica has come
	window rateWindow
}

// minRateWindow is long enough for an average, although the host counts CPU time in ticks.
const minRateWindow = 2 * time.Second

// rateWindow keeps rates steady when requests cause samples in quick succession.
type rateWindow struct {
	amounts receipt.Amounts
	length  time.Duration
	rates   api.Load // of the last full window
}

func (w *rateWindow) add(a receipt.Amounts, passed time.Duration) api.Load {
	if w.amounts, w.length = w.amounts.Plus(a), w.length+passed; w.length >= minRateWindow {
		*w = rateWindow{rates: averageLoad(w.amounts, w.length)}
	}
	return w.rates
}

func (r replicaNow) key() replicaKey { return replicaKey{r.Owner, r.Instance, uint8(r.Slot)} }

// sampleStep is the work on one sample.
type sampleStep struct {
	*account
	sample
	passed     time.Duration
	countsRuns bool
	replicas   map[replicaKey]*replicaNow
	packs      map[replicaKey]receipt.Subject // of the VMs that run
}

// identify returns false for a VM that belongs to no replica.
func (s *sampleStep) identify(vm, ownerText, name string) (lineKey, bool) {
	instance, slotText, _ := strings.Cut(vm, "-")
	slot, err := strconv.ParseUint(slotText, 10, 8)
	currentName, owner := s.describe(instance)
	if recorded, err := stmt.ParseKey(ownerText); err == nil {
		owner = recorded
	}
	if name = cmp.Or(currentName, name); !stmt.IsLabel(name) {
		name = ""
	}
	key := lineKey{owner, receipt.Subject{Instance: instance, Slot: uint8(slot), Name: name, Source: receipt.Measured}}
	return key, err == nil && !owner.IsZero() && key.Check() == nil
}

func (s *sampleStep) count(key lineKey, added receipt.Amounts) *replicaNow {
	s.addLine(key, added)
	id := replicaKey{key.owner, key.Instance, key.Slot}
	r := s.replicas[id]
	if r == nil {
		r = &replicaNow{Owner: key.owner, Instance: key.Instance, Slot: int(key.Slot)}
		s.replicas[id] = r
	}
	r.Name, r.Source, r.added = cmp.Or(r.Name, key.Name), string(receipt.Source(r.Source).Worse(key.Source)), r.added.Plus(added)
	return r
}

func (s *sampleStep) addRuns() {
	for id, r := range s.Runs {
		r.Missed += max(1, min(s.passed, maxSampleGap))
		s.Runs[id] = r
		if r.Missed > lostRunMemory || r.Ended && r.Missed > endedRunMemory {
			delete(s.Runs, id)
		}
	}
	for _, u := range s.runs {
		// A saved reading may be older than one that was counted.
		known := s.Runs[u.Run]
		added := amountsOfRun(u).Minus(known.Counted)
		s.Runs[u.Run], s.isChanged = run{Counted: known.Counted.Plus(added), Ended: u.Ended}, true
		key, ok := s.identify(u.VM, u.Owner, u.Name)
		if !ok || known.Ended && added == (receipt.Amounts{}) {
			continue
		}
		if key.Source = receipt.Source(u.Source); !key.Source.IsKnown() { // the shim of a later version
			key.Source = receipt.Partial
		}
		if key.Pack = u.Pack; key.Check() != nil {
			key.Pack = ""
		}
		if !s.countsRuns {
			added = receipt.Amounts{}
		}
		r := s.count(key, added)
		s.packs[r.key()] = key.Subject
		if !u.Ended {
			r.State = api.LoadRunning
			r.ReservedCPUs += u.VCPU
			r.ReservedMemory += u.MemoryBytes
			r.Load.MemoryBytes += u.ResidentBytes
		}
	}
}

func amountsOfRun(u vmhost.VMUsage) receipt.Amounts {
	running := uint64(u.Running.Milliseconds())
	return receipt.Amounts{
		RunningMillis: running, ReadyMillis: uint64(u.Ready.Milliseconds()), CPUMillis: uint64(u.CPU.Milliseconds()), VCPUMillis: running * uint64(u.VCPU),
		MemoryKiBSeconds: uint64(u.MemoryByteSeconds / 1024), ReservedMemoryKiBSeconds: timesSeconds(u.MemoryBytes/1024, u.Running),
		ReadBytes: u.Read, WrittenBytes: u.Written, ReceivedBytes: u.Received, SentBytes: u.Sent,
	}
}

func timesSeconds(kib uint64, d time.Duration) uint64 {
	return uint64(math.Round(float64(kib) * d.Seconds()))
}

// addStorage counts the space that files had both at the last sample and at this one.
func (s *sampleStep) addStorage() {
	stored := map[string]receipt.Amounts{}
	for _, files := range s.storage {
		key, ok := s.identify(files.VM, files.Owner, files.Name)
		if !ok {
			continue
		}
		if running, ok := s.packs[replicaKey{key.owner, key.Instance, key.Slot}]; ok {
			key.Subject = running
		}
		was, is := s.Stored[files.VM], receipt.Amounts{
			DiskKiBSeconds: files.InUse / 1024, ReservedDiskKiBSeconds: files.Reserved / 1024,
			StandbyKiBSeconds: files.Standby / 1024, RetainedKiBSeconds: files.Retained / 1024,
		}
		stored[files.VM] = is
		both := func(was, is uint64) uint64 { return timesSeconds(min(was, is), s.passed) }
		r := s.count(key, receipt.Amounts{
			DiskKiBSeconds: both(was.DiskKiBSeconds, is.DiskKiBSeconds), ReservedDiskKiBSeconds: both(was.ReservedDiskKiBSeconds, is.ReservedDiskKiBSeconds),
			StandbyKiBSeconds: both(was.StandbyKiBSeconds, is.StandbyKiBSeconds), RetainedKiBSeconds: both(was.RetainedKiBSeconds, is.RetainedKiBSeconds),
		})
		r.ReservedDisk, r.Load.DiskBytes, r.Load.StandbyBytes, r.Load.RetainedBytes = files.Reserved, files.InUse, files.Standby, files.Retained
		if r.State == "" && files.Standby > 0 {
			r.State = api.LoadStandby
		} else if r.State == "" {
			r.State = api.LoadStored
		}
	}
	s.Stored = stored
}

// present returns the replicas that still have a VM or files, with their rates and totals.
func (s *sampleStep) present(before []replicaNow) (now []replicaNow) {
	for _, was := range before {
		if r := s.replicas[was.key()]; r != nil {
			r.total, r.window = was.total, was.window
		}
	}
	for _, r := range slices.SortedFunc(maps.Values(s.replicas), func(x, y *replicaNow) int {
		return cmp.Or(x.Owner.Compare(y.Owner), cmp.Compare(x.Instance, y.Instance), cmp.Compare(x.Slot, y.Slot))
	}) {
		if r.State == "" {
			continue
		}
		rates := r.window.add(r.added, s.passed)
		rates.MemoryBytes, rates.DiskBytes, rates.StandbyBytes, rates.RetainedBytes = r.Load.MemoryBytes, r.Load.DiskBytes, r.Load.StandbyBytes, r.Load.RetainedBytes
		r.Load, r.total = rates, r.total.Plus(r.added)
		now = append(now, *r)
	}
	return now
}

func averageLoad(a receipt.Amounts, during time.Duration) api.Load {
	if during <= 0 {
		return api.Load{}
	}
	rate := func(amount uint64) float64 { return math.Round(float64(amount) / during.Seconds()) }
	size := func(kibSeconds uint64) uint64 { return uint64(rate(kibSeconds)) * 1024 }
	return api.Load{
		CPUCores: rate(a.CPUMillis) / 1000, MemoryBytes: size(a.MemoryKiBSeconds),
		DiskBytes: size(a.DiskKiBSeconds), StandbyBytes: size(a.StandbyKiBSeconds), RetainedBytes: size(a.RetainedKiBSeconds),
		ReadRate: rate(a.ReadBytes), WriteRate: rate(a.WrittenBytes), ReceiveRate: rate(a.ReceivedBytes), SendRate: rate(a.SentBytes),
	}
}
