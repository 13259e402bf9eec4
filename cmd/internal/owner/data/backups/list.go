package backups

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// List is the scheduled backups that an owner has in one place. Close it after use.
type List struct {
	Place   string
	Backups []Listed // by replica, and then oldest first

	key     ed25519.PrivateKey
	series  []series.Series // also those without backups
	silent  []string        // nodes that keep a copy of the instance, and whose folder could not be read
	release func()
	address place.Address // zero for a folder of nodes
	own     string        // the ID of the instance whose schedule has named the place
	isNamed bool          // all backups are those of one app, whatever its VM was called
}

// Listed is one scheduled backup.
type Listed struct {
	ID          string    `json:"id"`
	Name        string    `json:"name"`     // of the instance; empty if unknown
	Instance    string    `json:"instance"` // its ID
	Slot        int       `json:"slot"`
	Made        time.Time `json:"made"`
	Node        stmt.Key  `json:"node,omitzero"` // has made and signed it
	Bytes       int64     `json:"size_bytes"`    // of all that it needs in the place
	StoredBytes int64     `json:"added_bytes"`   // of what it has added to the place
	Problem     string    `json:"problem"`       // empty: none is known

	manifest *backup.Manifest // nil if it cannot be read
	latest   *backup.Manifest // the last one of its series that can be read
	birth    string
	approved bool
	in       *series.Series
	rank     time.Time // Made, but never before that of an earlier backup in the series: a clock may be wrong
}

// Replica names the replica of the backup.
func (b Listed) Replica() string {
	return fmt.Sprintf("%s/%d", cmp.Or(b.Name, b.Instance), b.Slot)
}

// Manifest returns the backup's manifest, or for a damaged one the latest of its replica, or only its name.
func (b Listed) Manifest() backup.Manifest {
	return *cmp.Or(b.manifest, b.latest, &backup.Manifest{Name: b.Name})
}

// Names returns the name of the backup's instance, and those of the other services that its VM ran last.
func (b Listed) Names() []string {
	return backup.ListNames(b.Name, cmp.Or(b.latest, &backup.Manifest{}).Env)
}

// Close releases the connections to the place.
func (l *List) Close() { l.release() }

// ListIn lists the backups in a bucket, or in a folder of this machine. It needs no swarm. only has
// IDs and names of instances; without any, or with "", it lists all.
func ListIn(ctx context.Context, a place.Address, key ed25519.PrivateKey, only ...string) (*List, error) {
	if err := a.Check(); err != nil {
		return nil, explainAddress(a, err)
	}
	l := &List{Place: a.To, address: a, key: key, release: func() {}}
	var from place.Place = place.Folder{Dir: a.To}
	if a.IsS3() {
		bucket, err := place.OpenS3(a, nil)
		if err != nil {
			return nil, explainAddress(a, err)
		}
		from, l.release = bucket, bucket.Close
	}
	step := progress.Start(ctx, client.KindBackup, "listing the backups in "+l.Place)
	defer step.Done()
	if err := l.add(ctx, from, only); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

func (l *List) add(ctx context.Context, from place.Place, only []string) error {
	found, err := series.Find(ctx, from, l.key)
	if err != nil {
		return l.explain(err)
	}
	for _, s := range found {
		if wanted, err := l.isWanted(ctx, s, only); err != nil {
			return l.explain(err)
		} else if !wanted {
			continue
		}
		list, err := s.List(ctx)
		if err != nil {
			return l.explain(err)
		}
		l.series = append(l.series, s)
		name, manifests := "", make([]*backup.Manifest, len(list))
		var last *backup.Manifest
		for n, b := range list {
			manifests[n] = l.readManifest(b)
			name, last = cmp.Or(b.Name, name), cmp.Or(manifests[n], last)
		}
		var latest time.Time
		for n, b := range list {
			if b.Made.After(latest) {
				latest = b.Made
			}
			listed := Listed{
				ID: b.ID, Name: cmp.Or(b.Name, name), Instance: s.Instance, Slot: s.Slot, Made: b.Made, Node: b.Node,
				Bytes: b.Bytes, StoredBytes: b.Stored, birth: b.Birth, approved: b.Approved, in: &s, rank: latest,
			}
			listed.manifest, listed.latest = manifests[n], last
			if b.Problem != nil {
				listed.Problem = b.Problem.Error()
			}
			l.Backups = append(l.Backups, listed)
		}
	}
	return nil
}

func (l *List) isWanted(ctx context.Context, s series.Series, only []string) (bool, error) {
	if cmp.Or(only...) == "" || slices.Contains(only, s.Instance) {
		return true, nil
	}
	b, err := s.Peek(ctx)
	return ShareName(Listed{Name: b.Name, latest: l.readManifest(b)}.Names(), only), err
}

// ShareName reports whether two lists have a name in common.
func ShareName(a, b []string) bool {
	return slices.ContainsFunc(a, func(name string) bool { return slices.Contains(b, name) })
}

// readManifest returns nil for a damaged manifest, which Download and Verify report.
func (l *List) readManifest(b series.Backup) *backup.Manifest {
	text, err := b.OpenManifest(l.key)
	if err != nil {
		return nil
	}
	m, err := backup.DecodeManifest(text)
	if err != nil {
		return nil
	}
	return &m
}

func (l *List) explain(err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, place.ErrUnavailable):
		return usererr.Errorf(api.ExitFailed, "%s: %w", l.Place, err).Hint("check the endpoint, and run the command again; a restore continues its download")
	case errors.Is(err, context.DeadlineExceeded):
		return usererr.Errorf(api.ExitTimeout, "timed out while waiting for %s", l.Place).Hint("check that it answers, and run the command again")
	}
	return usererr.Errorf(client.ExitCode(err), "%s: %w", l.Place, err)
}

// KeepOnly drops the backups of other instances or replicas than of. Its Name may be an instance's ID, or the name of
// a service in a shared VM.
func (l *List) KeepOnly(of client.Ref) {
	l.isNamed = l.isNamed || of.Name != ""
	l.Backups = slices.DeleteFunc(slices.Clone(l.Backups), func(b Listed) bool {
		return of.Name != "" && !slices.Contains(b.Names(), of.Name) && b.Instance != of.Name || of.Slot >= 0 && b.Slot != of.Slot
	})
}

// KeepOwn drops the backups of other instances with the same name from a result of ListOf.
func (l *List) KeepOwn() { l.KeepOnly(client.Ref{Name: l.own, Slot: -1}) }

// Select returns the backups with these IDs, or without IDs all. It fails rather than return none.
func (l *List) Select(ids ...string) (list []Listed, err error) {
	for _, id := range ids {
		if !slices.ContainsFunc(l.Backups, func(b Listed) bool { return b.ID == id }) {
			return nil, usererr.Errorf(api.ExitNotFound, "%s has no backup %.60q", l.Place, id).Hint("{form backups ls} lists the backups")
		}
	}
	list = slices.DeleteFunc(slices.Clone(l.Backups), func(b Listed) bool { return len(ids) > 0 && !slices.Contains(ids, b.ID) })
	if len(list) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no such backups for the key %s", l.Place, stmt.KeyOf(l.key)).
			Hint("name the place as it was given to {form backups set}, and use the owner's key")
	}
	return list, nil
}

// Newest returns the backup with an ID, or with "" the newest one. It never passes over a damaged backup,
// and fails if the list has several replicas.
func (l *List) Newest(id string) (newest Listed, err error) {
	list, err := l.Select(strings.Fields(id)...)
	if err != nil {
		return newest, err
	}
	var replicas []string
	for _, b := range list {
		if !slices.Contains(replicas, b.Replica()) && (!l.isNamed || replicas == nil || b.Slot != list[0].Slot) {
			replicas = append(replicas, b.Replica())
		}
	}
	newest = FindNewest(list)
	if len(replicas) > 1 {
		return newest, usererr.Errorf(api.ExitUsage, "%s has backups of %s", l.Place, strings.Join(replicas, ", ")).Hint("choose one: add --instance %s", replicas[0])
	}
	if id == "" && len(l.silent) > 0 {
		return newest, usererr.Errorf(api.ExitUsage, "the newest backup may be on %s, whose folder cannot be read", strings.Join(l.silent, " or ")).
			Hint("try again later, or add --backup %s for the newest of the others, of %s", newest.ID, newest.Made.Local().Format(time.DateTime))
	}
	if hidden, ok := l.FindHidden(newest); ok && id == "" {
		return newest, usererr.Errorf(api.ExitUsage, "%s started without its earlier data before its newest backup was made", newest.Replica()).
			Hint("add --backup %s for the last backup of the earlier data, or --backup %s for the newest", hidden.ID, newest.ID)
	}
	return newest, nil
}

// RequireComplete fails if the list may lack the newest backups.
func (l *List) RequireComplete() error {
	if len(l.silent) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "%s may have newer backups, and its folder cannot be read", strings.Join(l.silent, " or ")).
		Hint("try again later, or name the backups to check")
}

// FindNewest returns the newest of one replica's backups. Within a series, the order of the list counts.
func FindNewest(list []Listed) (newest Listed) {
	for _, b := range list {
		if b.in == newest.in || cmp.Or(b.Made.Compare(newest.Made), b.Manifest().Restored.Compare(newest.Manifest().Restored)) >= 0 {
			newest = b
		}
	}
	return newest
}

// FindHidden returns the latest backup of one replica's list whose data its newest backup may lack.
func (l *List) FindHidden(newest Listed) (hidden Listed, ok bool) {
	m := newest.Manifest()
	approved := slices.ContainsFunc(l.Backups, func(b Listed) bool {
		return b.Instance == newest.Instance && b.birth == newest.birth && b.approved
	})
	for _, b := range l.Backups {
		var differs bool
		switch {
		case newest.Node.IsZero() || b.Node.IsZero() || b.in == newest.in:
		case b.Name != newest.Name && b.Manifest().NoVolumes: // that service has joined the VM
		case b.Instance == newest.Instance, m.Instance == "": // the latter is of a version that recorded no restore
			differs = b.birth != newest.birth && !approved
		default: // form backups now does not tell that the owner knows of another instance
			differs = b.Made.After(m.Restored)
		}
		if differs && !b.rank.Before(hidden.rank) {
			hidden, ok = b, true
		}
	}
	return hidden, ok
}

// Remove deletes some of the listed backups, and frees the space that the others do not need. It also frees
// what interrupted backups or removals have left.
func (l *List) Remove(ctx context.Context, list []Listed) error {
	step := progress.Start(ctx, client.KindBackup, "deleting backups in "+l.Place)
	defer step.Done()
	for _, s := range l.series {
		var ids []string
		for _, b := range list {
			if b.Instance == s.Instance && b.Slot == s.Slot {
				ids = append(ids, b.ID)
			}
		}
		switch err := s.Remove(ctx, ids...); {
		case errors.Is(err, series.ErrNotFreed) && len(ids) == 0: // no concern of this command
		case errors.Is(err, series.ErrNotFreed):
			progress.Warn(ctx, client.KindBackup, "the backups are deleted, but %v\nhint: the next scheduled backup tries again, and so does {form backups rm}", err)
		case err != nil:
			return l.explain(err)
		}
	}
	if len(l.series) > 0 && place.IsVersioned(l.series[0].Place) {
		warnOfVersions(ctx, l.Place)
	}
	return nil
}
