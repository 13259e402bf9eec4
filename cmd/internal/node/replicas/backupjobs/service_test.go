package backupjobs

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func keyOf(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var owner = keyOf(9)

// node runs the replica db/0, which is backed up every hour, keeping three.
type node struct {
	*Service
	t    *testing.T
	stop func()

	mu          sync.Mutex
	replicas    []Replica
	checkpoints []string
	captures    int
	fault       error
	birth       string // of its volumes
	events      []string
}

func newNode(t *testing.T, key byte, folder string, change func(*Replica)) *node {
	spec := appspec.Spec{ID: strings.Repeat("a", 32), Owner: stmt.KeyOf(owner), Name: "db", Backups: appspec.Backups{Seconds: 3600}}
	indexKey := series.DeriveKey(owner, spec.ID)
	secret, err := json.Marshal(backup.Schedule{Instance: spec.ID, Seconds: 3600, Keep: series.Keep{Last: 3}, Place: place.Address{To: "."}, Key: indexKey[:]})
	must(t, err)
	n := &node{t: t, replicas: []Replica{{VM: "db-0", Spec: spec, Secret: secret}}, checkpoints: []string{"scheduled-by-hand"}}
	if change != nil {
		change(&n.replicas[0])
	}
	n.start(Config{
		Key: keyOf(key), File: filepath.Join(t.TempDir(), "backups.json"), Places: Places{Dir: folder}, Host: n,
		Replicas: func() (list []Replica, _ bool) {
			n.locked(func() { list = slices.Clone(n.replicas) })
			return list, true
		},
		OnEvent: func(_ Replica, kind, _ string) { n.locked(func() { n.events = append(n.events, kind) }) },
	})
	return n
}

func (n *node) start(cfg Config) {
	ctx, cancel := context.WithCancel(n.t.Context())
	s, ended := New(cfg), make(chan error, 1)
	go func() { ended <- s.Run(ctx) }()
	n.Service, n.stop = s, sync.OnceFunc(func() { cancel(); must(n.t, <-ended) })
	n.t.Cleanup(n.stop)
}

func (n *node) locked(do func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	do()
}

func (n *node) Capture(_ context.Context, _ Replica, checkpoint, _ string) (_ Capture, err error) {
	from := series.Source{Name: "db", Checkpoint: checkpoint}
	from.Disks[series.VolumesDisk] = emptyDisk{}
	from.Packs = []series.Pack{{CID: "pack", Export: func(w io.Writer) error { _, err := io.WriteString(w, "layers"); return err }}}
	n.locked(func() {
		n.captures, n.checkpoints, from.Birth, err = n.captures+1, append(n.checkpoints, checkpoint), n.birth, n.fault
	})
	return Capture{Source: from, Close: func() error { return nil }}, err
}

type emptyDisk struct{ series.Disk }

func (emptyDisk) Size() int64          { return series.BlockSize }
func (emptyDisk) MayDiffer(int64) bool { return true }
func (emptyDisk) HasBlock(int64) bool  { return false }

func (n *node) CheckpointNames(string) (names []string, _ error) {
	n.locked(func() { names = slices.Clone(n.checkpoints) })
	return names, nil
}

func (n *node) DropCheckpoint(_, name string) error {
	n.locked(func() { n.checkpoints = slices.DeleteFunc(n.checkpoints, func(c string) bool { return c == name }) })
	return nil
}

// after lets time pass, and then compares the backups in the place and the node's new events.
func (n *node) after(d time.Duration, backups int, events string) (status api.BackupStatus) {
	n.t.Helper()
	n.Kick()
	time.Sleep(d)
	synctest.Wait()
	indexes, err := filepath.Glob(filepath.Join(n.cfg.Places.Dir, "*/*/index/*"))
	must(n.t, err)
	if list := n.Statuses(""); len(list) > 0 {
		status = list[0]
	}
	var got string
	n.locked(func() { got, n.events = strings.Join(n.events, " "), nil })
	if len(indexes) != backups || got != events {
		n.t.Fatalf("%d backups and the events %q, want %d and %q; %+v", len(indexes), got, backups, events, status)
	}
	return status
}

func TestScheduleGoesOnAcrossRestartsAndNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		folder := t.TempDir()
		a := newNode(t, 1, folder, nil)
		first := a.after(0, 1, KindMade)
		a.stop()
		a.start(a.cfg)
		if again := a.after(59*time.Minute, 1, ""); again.Last != first.Last {
			t.Errorf("after a restart: %+v", again)
		}
		a.after(time.Minute, 2, "")
		last := a.after(4*time.Hour+20*time.Minute, 3, "")
		if a.captures != 6 || len(a.checkpoints) != 2 {
			t.Errorf("%d backups have left the checkpoints %v", a.captures, a.checkpoints)
		}
		a.locked(func() { a.replicas = nil })
		a.after(0, 3, "")
		if !slices.Equal(a.checkpoints, []string{"scheduled-by-hand"}) {
			t.Errorf("the replica has left the checkpoints %v", a.checkpoints)
		}

		b := newNode(t, 2, folder, nil)
		if got := b.after(39*time.Minute, 3, ""); got.Last != last.Last {
			t.Errorf("the next node does not continue the schedule: %+v", got)
		}
		if got := b.after(time.Minute, 3, ""); got.Last == last.Last {
			t.Errorf("the next node makes no backup: %+v", got)
		}
	})
}

func TestFailuresAreRetriedAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, 1, t.TempDir(), nil)
		n.after(0, 1, KindMade)
		n.locked(func() { n.fault = errors.New("no room") })
		if s := n.after(89*time.Minute, 1, KindFailed); s.Failure != "no room" || s.Overdue {
			t.Errorf("%+v", s)
		}
		if s := n.after(24*time.Hour, 1, KindOverdue); !s.Overdue || n.captures > 35 || len(n.checkpoints) > 3 {
			t.Errorf("%d attempts have left the checkpoints %v: %+v", n.captures, n.checkpoints, s)
		}
		n.locked(func() { n.fault = nil })
		if s := n.after(time.Hour, 2, KindMade); s.Failure != "" || s.Overdue {
			t.Errorf("%+v", s)
		}
	})
}

func TestNoEmptyBackupDisplacesAGoodOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		folder := t.TempDir()
		a := newNode(t, 1, folder, func(r *Replica) { r.BeganHere, r.Waits = true, "it has no data yet" })
		a.after(2*time.Hour, 0, KindOverdue)
		a.locked(func() { a.replicas[0].Waits = "" })
		a.after(time.Hour, 2, KindMade)
		a.stop()

		b := newNode(t, 2, folder, func(r *Replica) { r.BeganHere = true })
		if s := b.after(24*time.Hour, 2, KindFailed+" "+KindOverdue); !strings.Contains(s.Failure, "form restore --instance db/0") {
			t.Errorf("%+v", s)
		}
		must(t, b.Request(strings.Repeat("a", 32), api.BackupRequest{}))
		asked := b.after(0, 3, KindMade)
		if next := b.after(time.Hour, 3, ""); asked.Requested != asked.Last || next.Last == asked.Last || next.Failure != "" {
			t.Errorf("on request: %+v; an hour later: %+v", asked, next)
		}
	})
}

// With copies, the node of the last backup says nothing about where the data has come from.
func TestVolumesThatBeganAnewAreBackedUpOnlyAfterTheOwnerHasActed(t *testing.T) {
	for name, act := range map[string]func(n *node){
		"restore": func(n *node) { n.locked(func() { n.replicas[0].Restored = true }) },
		"now":     func(n *node) { must(n.t, n.Request(strings.Repeat("a", 32), api.BackupRequest{})) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t, 1, t.TempDir(), nil)
				n.after(time.Minute, 1, KindMade)
				n.locked(func() { n.birth = "anew" })
				if s := n.after(24*time.Hour, 1, KindFailed+" "+KindOverdue); !strings.Contains(s.Failure, "form restore --instance db/0") {
					t.Errorf("%+v", s)
				}
				act(n)
				n.after(time.Second, 2, KindMade)
				n.after(time.Hour, 3, "")
			})
		})
	}
}

func TestBackupsGoOnIfCopiesAreTurnedOffAfterAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		folder := t.TempDir()
		a := newNode(t, 1, folder, nil)
		a.after(time.Minute, 1, KindMade)
		a.stop()
		newNode(t, 2, folder, func(r *Replica) { r.BeganHere, r.HasVolumes = true, true }).after(time.Minute, 2, KindMade)
	})
}

func TestADamagedBackupIsReportedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		folder := t.TempDir()
		n := newNode(t, 1, folder, nil)
		n.after(time.Minute, 1, KindMade)
		objects, err := filepath.Glob(filepath.Join(folder, "*/*/data/*"))
		must(t, err)
		must(t, os.Remove(objects[0]))
		n.after(time.Hour, 2, KindDamaged)
		if s := n.after(time.Hour, 3, ""); s.Damaged != 1 || s.Failure != "" {
			t.Errorf("%+v", s)
		}
	})
}

func TestMissingCredentialsAreAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, 1, t.TempDir(), func(r *Replica) { r.Secret = nil })
		n.after(secretGrace/2, 0, "")
		if s := n.after(secretGrace, 0, KindFailed); !strings.Contains(s.Failure, "form secret sync db") {
			t.Errorf("%+v", s)
		}
	})
}

func TestOperatorLimitsThePlaces(t *testing.T) {
	dir := t.TempDir()
	p := Places{Dir: filepath.Join(dir, "allowed"), MakeDir: true}
	for to, allowed := range map[string]bool{
		"nightly": true, p.Dir: true, p.Dir + "/a/b": true,
		dir: false, p.Dir + "-too": false, p.Dir + "/../other": false, "../other": false, "a/../../other": false, strings.Repeat("a/", 20): false,
	} {
		got, _, err := p.Open(place.Address{To: to})
		if allowed && err == nil {
			err = got.Put(t.Context(), "x", nil)
		}
		if (err == nil) != allowed || !allowed && !errors.Is(err, ErrNotAllowed) {
			t.Errorf("%s gives %v", to, err)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("beside the allowed folder: %v, %v", left, err)
	}
	if _, _, err := (Places{}).Open(place.Address{To: "nightly"}); !errors.Is(err, ErrNotAllowed) {
		t.Errorf("without a folder: %v", err)
	}
	if err := checkRoom(dir, 1<<60); err == nil {
		t.Error("a backup may fill the disk")
	}

	p.Networks = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/30")}
	p.GuestsReach = func(a netip.Addr) (bool, error) { return a.String() == "192.0.2.9", nil }
	for address, allowed := range map[string]bool{"192.0.2.1": true, "192.0.2.9": true, "192.0.2.5": false} {
		if err := p.checkAddress(netip.MustParseAddr(address)); (err == nil) != allowed {
			t.Errorf("%s gives %v", address, err)
		}
	}
}
