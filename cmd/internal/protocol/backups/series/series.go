// Package series stores the scheduled backups of one replica in a place. docs/reference/backups-format.md
// describes the objects.
//
// Guarantees: only the owner can read a backup's data. A backup exists once its index does, and then
// it is complete. Nobody without the series' Key can forge one. Deleting a backup keeps what the others
// need, also beside another writer or after a crash, and touches no object with a foreign name.
//
// Not guaranteed: the place can delete or withhold backups. It must list an object once it has stored it.
package series

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// Key protects the indexes of an instance's backups, but not their data. The owner derives it, and
// gives it to the instance's nodes, which need it to find what has changed and what has expired.
type Key [32]byte

// DeriveKey returns the Key of one of the owner's instances.
func DeriveKey(owner ed25519.PrivateKey, instance string) Key {
	k, err := hkdf.Key(sha256.New, owner.Seed(), nil, "formation/backups/1 "+instance, len(Key{}))
	if err != nil {
		panic(err) // only for lengths that SHA-256 cannot give
	}
	return Key(k)
}

// Series is the backups of one replica.
type Series struct {
	Place    place.Place
	Owner    stmt.Key
	Instance string // its ID
	Slot     int
	Key      Key
	// DraftFile, unless it is "", records the progress of Write, so that a later call continues an interrupted one.
	DraftFile string
}

// The folders of a series.
const (
	begunFolder = "begun" // a mark for each backup that is being written
	dataFolder  = "data"
	indexFolder = "index"
)

const (
	idPattern  = `\d{8}-\d{6}-[a-z2-7]{8}`
	timeLayout = "20060102-150405"
)

var (
	seriesName = regexp.MustCompile(`^([a-z2-7]{32})-(0|[1-9]\d?)$`)
	indexName  = regexp.MustCompile(`^` + idPattern + `$`)
	dataName   = regexp.MustCompile(`^` + idPattern + `\.\d{1,9}$`)
	begunName  = regexp.MustCompile(`^` + idPattern + `\.[0-9a-f]{16}$`)
)

// ErrDamaged means that an object is missing or differs from what its writer stored.
var ErrDamaged = errors.New("the backup is damaged")

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

func newID(now time.Time) string {
	return now.UTC().Format(timeLayout) + "-" + strings.ToLower(rand.Text()[:8])
}

// timeOf returns the time at the start of an object's name, or the zero time.
func timeOf(name string) time.Time {
	t, _ := time.Parse(timeLayout, name[:len(timeLayout)])
	return t
}

// path returns the name of a folder or object of the series in its place.
func (s Series) path(parts ...string) string {
	return path.Join(s.Owner.String(), s.Instance+"-"+strconv.Itoa(s.Slot), path.Join(parts...))
}

// Find returns the owner's series in a place.
func Find(ctx context.Context, p place.Place, owner ed25519.PrivateKey) (all []Series, err error) {
	entries, err := p.List(ctx, stmt.KeyOf(owner).String())
	for _, e := range entries {
		if m := seriesName.FindStringSubmatch(e.Name); m != nil && e.IsFolder {
			slot, _ := strconv.Atoi(m[2]) // one or two digits
			all = append(all, Series{Place: p, Owner: stmt.KeyOf(owner), Instance: m[1], Slot: slot, Key: DeriveKey(owner, m[1])})
		}
	}
	slices.SortFunc(all, func(a, b Series) int { return cmp.Or(cmp.Compare(a.Instance, b.Instance), a.Slot-b.Slot) })
	return all, err
}

// Backup describes one backup. If its index is unreadable, only ID, Made and Problem are set.
type Backup struct {
	ID     string
	Made   time.Time
	Name   string   // of the instance
	Node   stmt.Key // has signed the index
	Bytes  int64    // of all objects that it needs
	Stored int64    // of the objects that it has added
	// Birth is that of its Source. Approved means that a backup with this Birth had MayBeginAnew.
	Birth    string
	Approved bool
	// Problem is nil if the index is authentic and the place lists every object with its size.
	Problem error

	seq            uint64
	sealedManifest string
}

// OpenManifest returns the Source.Manifest of a backup whose index is readable.
func (b Backup) OpenManifest(owner ed25519.PrivateKey) ([]byte, error) {
	text, err := unseal([]byte(b.sealedManifest), owner)
	if err != nil {
		return nil, damaged("its manifest: %v", err)
	}
	return text, nil
}

// listObjects returns the sizes of the objects in a folder whose names fit a pattern, or would
// without place.PartSuffix.
func (s Series) listObjects(ctx context.Context, folder string, pattern *regexp.Regexp) (map[string]int64, error) {
	entries, err := s.Place.List(ctx, s.path(folder))
	sizes := map[string]int64{}
	for _, e := range entries {
		if !e.IsFolder && pattern.MatchString(strings.TrimSuffix(e.Name, place.PartSuffix)) {
			sizes[e.Name] = e.Size
		}
	}
	return sizes, err
}

// List returns the backups, oldest first. Their order does not depend on the writers' clocks, except
// for those with an unreadable index.
func (s Series) List(ctx context.Context) ([]Backup, error) {
	ids, err := s.listObjects(ctx, indexFolder, indexName)
	if err != nil {
		return nil, err
	}
	sizes, err := s.listObjects(ctx, dataFolder, dataName) // after the indexes, which are written last
	if err != nil {
		return nil, err
	}
	var list, unreadable []Backup
	for id := range ids {
		if !indexName.MatchString(id) {
			continue
		}
		switch x, err := s.loadIndex(ctx, id); {
		case errors.Is(err, fs.ErrNotExist): // deleted meanwhile
		case errors.Is(err, ErrDamaged), errors.Is(err, ErrNewer):
			unreadable = append(unreadable, Backup{ID: id, Made: timeOf(id), Problem: err})
		case err != nil:
			return nil, err
		default:
			b := x.describe(id)
			b.Problem = x.checkListed(sizes)
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b Backup) int { return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(a.ID, b.ID)) })
	slices.SortFunc(unreadable, func(a, b Backup) int { return cmp.Compare(a.ID, b.ID) })
	for _, b := range unreadable {
		at := len(list)
		for at > 0 && list[at-1].Made.After(b.Made) {
			at--
		}
		list = slices.Insert(list, at, b)
	}
	return list, nil
}

// Peek returns the readable backup with the latest ID, or the zero value. Unlike List, it usually reads one index.
func (s Series) Peek(ctx context.Context) (Backup, error) {
	ids, err := s.listObjects(ctx, indexFolder, indexName)
	if err != nil {
		return Backup{}, err
	}
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(ids))) {
		if x, err := s.loadIndex(ctx, id); err == nil {
			return x.describe(id), nil
		} else if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNewer) {
			return Backup{}, err
		}
	}
	return Backup{}, nil
}

// Has reports whether the series still has a backup, intact or not.
func (s Series) Has(ctx context.Context, id string) (bool, error) {
	ids, err := s.listObjects(ctx, indexFolder, indexName)
	_, has := ids[id]
	return has, err
}

// Probe returns an error unless a writer can store, list, read and delete objects in the series.
func (s Series) Probe(ctx context.Context) error {
	name, want := newID(time.Now())+".0", rand.Text() // after a crash, it is swept like any unused object
	if err := s.Place.Put(ctx, s.path(dataFolder, name), []byte(want)); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	sizes, err := s.listObjects(ctx, dataFolder, dataName)
	if err != nil {
		err = fmt.Errorf("list: %w", err)
	} else if got, getErr := s.Place.Get(ctx, s.path(dataFolder, name), int64(len(want))); getErr != nil {
		err = fmt.Errorf("read: %w", getErr)
	} else if string(got) != want || sizes[name] != int64(len(want)) {
		err = errors.New("the place does not list or return what it has just stored")
	}
	if deleteErr := s.Place.Delete(ctx, s.path(dataFolder, name)); err == nil && deleteErr != nil {
		err = fmt.Errorf("delete: %w", deleteErr)
	}
	return err
}
