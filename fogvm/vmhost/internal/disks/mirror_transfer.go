package disks

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/lists"
)

// A node sends a checkpoint as an offer and the changes of each part; the receiver answers each of these
// with an empty message. An offer without a name ends the node's turn. The receiver puts the checkpoint
// on top of its own chains, so their order may differ between nodes. Neither node holds the replica's
// lock during a transfer.

// maxMirroredBytes limits the size of a disk in an offer.
const maxMirroredBytes = 16 << 40

type offer struct {
	Checkpoint
	Sizes [partCount]uint64 `json:"sizes"` // 0: it lacks the part
	// Bases are the keys of checkpoints that both nodes have, or "" for zeros.
	Bases [partCount]string `json:"bases"`
}

func (o offer) check() error {
	hasValidNames := checkpointName.MatchString(o.Name) && slices.Contains([]string{"", AutoPeriodic, AutoRelease}, o.Auto) && len(o.ReplacedBy) <= 63
	hasValidPack := len(o.Pack) <= 256 && clip.Printable(o.Pack) == o.Pack
	hasValidSizes := o.Sizes != [partCount]uint64{} && slices.Max(o.Sizes[:]) <= maxMirroredBytes
	if !hasValidNames || !hasValidPack || !hasValidSizes {
		return errBadMirror
	}
	return nil
}

// openSources are pinned parts of checkpoints, which keep their content until they are closed.
type openSources []blocks.Source

func (o *openSources) open(c savedCheckpoint, all []savedCheckpoint, p part) (blocks.Source, error) {
	if whole := c.parts[p].whole; whole != "" {
		return o.openDisk(whole)
	}
	stack, err := c.openStack(all, p)
	if err != nil {
		return nil, err
	}
	*o = append(*o, stack)
	return stack, stack.Pin()
}

func (o *openSources) openDisk(path string) (blocks.Source, error) {
	disk, err := blocks.OpenDisk(path)
	if err != nil {
		return nil, err
	}
	*o = append(*o, disk)
	return disk, nil
}

func (o *openSources) close() (err error) {
	for _, s := range *o {
		err = errors.Join(err, s.Close())
	}
	*o = nil
	return err
}

// sendMissing sends the checkpoints that the other node lacks, oldest first.
func (m mirror) sendMissing(theirs inventory) error {
	list, err := m.s.Checkpoints(m.id)
	if err != nil {
		return err
	}
	for _, c := range list {
		if _, taken := theirs.Have[c.Name]; taken || c.Damaged {
			continue // if by another checkpoint, the next exchange frees the name
		}
		if err := m.sendOne(c, theirs); err != nil {
			return fmt.Errorf("checkpoint %s: %w", c.Name, err)
		}
	}
	return m.sendJSON(offer{})
}

func (m mirror) sendOne(c Checkpoint, theirs inventory) (err error) {
	var open openSources
	defer func() { err = errors.Join(err, open.close()) }()
	var from, bases [partCount]blocks.Source
	o := offer{Checkpoint: c}
	err = m.withCheckpoints(func(all []savedCheckpoint) (err error) {
		saved, found := checkpointWithKey(all, c.key())
		for p := range partCount {
			if o.Sizes[p] = saved.parts[p].bytes; !found || o.Sizes[p] == 0 {
				continue
			}
			if from[p], err = open.open(saved, all, p); err != nil {
				return err
			}
			if base, ok := nearestShared(saved, all, p, theirs); ok {
				o.Bases[p] = base.key()
				if bases[p], err = open.open(base, all, p); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil || len(open) == 0 { // it was deleted meanwhile
		return err
	}
	if _, err := m.takeInventory(nil); err != nil { // the checkpoint may be newer than the exchange
		return err
	}
	if err := m.sendJSON(o); err != nil {
		return err
	}
	for p := range partCount {
		if from[p] != nil {
			if _, err := m.Receive(); err != nil {
				return err
			}
			if err := blocks.SendChanges(m.ctx, m.mirrorConn, from[p], bases[p]); err != nil {
				return err
			}
		}
	}
	theirs.Have[c.Name] = c.key()
	_, err = m.Receive()
	return err
}

func checkpointWithKey(all []savedCheckpoint, key string) (savedCheckpoint, bool) {
	return lists.Find(all, func(c savedCheckpoint) bool { return !c.Dropped && !c.Damaged && c.key() == key })
}

// nearestShared returns the checkpoint of the other node that is closest to c in the chain of a part.
func nearestShared(c savedCheckpoint, all []savedCheckpoint, p part, theirs inventory) (savedCheckpoint, bool) {
	shared := slices.DeleteFunc(chainOf(all, p, c.parts[p].bytes), func(o savedCheckpoint) bool { return o.Dropped || o.Damaged || !theirs.has(o.Checkpoint) })
	if len(shared) == 0 || c.parts[p].whole != "" {
		return savedCheckpoint{}, false
	}
	distance := func(o savedCheckpoint) int { return max(o.Seq-c.Seq, c.Seq-o.Seq) }
	return slices.MinFunc(shared, func(a, b savedCheckpoint) int { return cmp.Compare(distance(a), distance(b)) }), true
}

func (m mirror) receiveMissing(theirs inventory) error {
	for {
		var o offer
		if err := m.receiveJSON(&o); err != nil || o.Name == "" {
			return err
		}
		if err := o.check(); err != nil {
			return err
		}
		o.VM, o.Why = m.id, fmt.Sprintf("%.1000s", clip.Printable(o.Why))
		if err := m.receiveOne(o); err != nil {
			return fmt.Errorf("checkpoint %s: %w", o.Name, err)
		}
		if len(theirs.Have) < 2*maxMirrored {
			theirs.Have[o.Name] = o.key()
		}
		if _, err := m.takeInventory(nil); err != nil { // from now on, its absence means that it was deleted
			return err
		}
		if err := m.Send(nil); err != nil {
			return err
		}
	}
}

func (m mirror) receiveOne(o offer) (err error) {
	if err := m.makeRoot(); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(m.root(), receivingPrefix)
	if err != nil {
		return err
	}
	var open openSources
	defer func() { err = errors.Join(err, open.close(), os.RemoveAll(dir)) }()
	var targets [partCount]blocks.Target
	var tops [partCount]string
	err = m.withCheckpoints(func(all []savedCheckpoint) error {
		if len(all) >= maxMirrored {
			return fmt.Errorf("the limit of %d checkpoints is reached", maxMirrored)
		}
		if err := m.s.compactCheckpoints(m.volumes()); err != nil {
			return err
		}
		all, err := openCheckpoints(m.volumes())
		for p := range partCount {
			if err == nil && o.Sizes[p] > 0 {
				tops[p] = topOfChain(all, p, o.Sizes[p])
				targets[p], err = m.planTarget(dir, o, p, all, &open)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	spend, err := m.s.mirrorBudget()
	if err != nil {
		return err
	}
	for _, t := range targets {
		if t.Spend = spend; t.Size > 0 {
			if err := errors.Join(spend(uint64(t.Size)/blocks.Size/8), m.ctx.Err()); err != nil { // its map of blocks
				return err
			}
			if err := m.Send(nil); err != nil {
				return err
			}
			if err := blocks.ReceiveChanges(m.ctx, m.mirrorConn, t); err != nil {
				return err
			}
		}
	}
	durable.CrashPoint("checkpoint received")
	return m.withCheckpoints(func(all []savedCheckpoint) error {
		if c, found := checkpointWithKey(all, o.key()); found && c.Name == o.Name {
			return nil // another standby was faster
		}
		for p, t := range targets {
			if t.Size > 0 && !t.Raw && topOfChain(all, part(p), o.Sizes[p]) != tops[p] {
				return errors.New("the checkpoints changed during the transfer, which will be repeated")
			}
		}
		if err := m.makeWayForRepair(o.Checkpoint, all); err != nil {
			return err
		}
		return m.install(dir, o.Checkpoint, all)
	})
}

// topOfChain returns the key of the checkpoint that a new one builds on, or "".
func topOfChain(all []savedCheckpoint, p part, size uint64) string {
	if chain := chainOf(all, p, size); len(chain) > 0 {
		return chain[0].key()
	}
	return ""
}

// planTarget needs the replica's lock.
func (m mirror) planTarget(dir string, o offer, p part, all []savedCheckpoint, open *openSources) (t blocks.Target, err error) {
	t = blocks.Target{Path: filepath.Join(dir, changesFiles[p]), Size: int64(o.Sizes[p])}
	if o.Bases[p] != "" {
		base, found := checkpointWithKey(all, o.Bases[p])
		if !found || base.parts[p].bytes == 0 {
			return t, errors.New("it builds on a checkpoint that was deleted meanwhile; the transfer will be repeated")
		}
		if t.Base, err = open.open(base, all, p); err != nil {
			return t, err
		}
	}
	// The disk in use has most blocks of a recent checkpoint. Without it, they are sent.
	live := uint64(math.MaxUint64)
	if disk, err := open.openDisk(m.s.livePath(m.id, p)); err == nil {
		t.Similar, live = disk, uint64(blocks.DiskSize(disk))
	}
	// The chain of volumes must never shrink, neither now nor with this node's next checkpoint.
	chain := chainOf(all, p, o.Sizes[p])
	if p == volumesPart && (o.Sizes[p] > live || len(chain) > 0 && o.Sizes[p] < chain[0].parts[p].bytes) {
		t.Path, t.Raw = filepath.Join(dir, wholeFiles[p]), true
	} else if len(chain) > 0 {
		t.Below, err = open.open(chain[0], all, p)
	}
	return t, err
}

// livePath returns the file of a part on a holder or a standby.
func (s *Store) livePath(id string, p part) string {
	if link := rootLink(s.runDir(id)); p == diskPart && exists(link) {
		return link
	}
	return s.pathOf(id, p)
}

// mirrorBudget returns a function that refuses the bytes of a checkpoint beyond half of the spare space.
// The rest is for the copies of the disks themselves, which matter more.
func (s *Store) mirrorBudget() (spend func(uint64) error, err error) {
	space, err := s.reserve(0)
	if err != nil {
		return nil, err
	}
	space.release()
	var spent uint64
	return func(n uint64) error {
		if spent += n; spent > space.room/2 {
			return fmt.Errorf("it needs more than %d MiB, which is half of what the disk of the node has to spare", space.room>>21)
		}
		return nil
	}, nil
}

// install makes a folder of synced parts the newest checkpoint. It needs the replica's lock. The note
// gets no Mark, so the next copy of a running VM is a whole one.
func (m mirror) install(dir string, c Checkpoint, all []savedCheckpoint) error {
	note, at := checkpointNote{Checkpoint: c, Seq: 1}, filepath.Join(m.root(), c.Name)
	if len(all) > 0 {
		note.Seq = all[0].Seq + 1
	}
	if exists(at) {
		return fmt.Errorf("%w: %s already exists", ErrCheckpointName, c.Name)
	}
	if err := saveNewNote(dir, note); err != nil {
		return err
	}
	if err := os.Rename(dir, at); err != nil {
		return err
	}
	durable.CrashPoint("checkpoint named")
	return durable.SyncFolder(m.root())
}
