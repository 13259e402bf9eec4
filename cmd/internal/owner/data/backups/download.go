package backups

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
)

// Downloaded is a scheduled backup on this machine, for restore.PlanScheduled. Close it after use.
type Downloaded struct {
	Manifest backup.Manifest
	content  *series.Content
	reader   *series.Reader
}

// Close frees the backup's space on this machine.
func (d *Downloaded) Close() error { return d.reader.Close() }

// Download fetches a backup into a temporary file beside the store, and checks its disks, so that a damaged
// one changes nothing.
func (l *List) Download(ctx context.Context, b Listed, beside *client.Store) (*Downloaded, error) {
	reader, err := l.newReader(b, beside)
	if err != nil {
		return nil, err
	}
	if _, isLocal := b.in.Place.(place.Folder); !isLocal {
		if err := reader.ResumeIn(filepath.Join(filepath.Dir(beside.Dir), "partial-backups")); err != nil {
			return nil, errors.Join(err, reader.Close())
		}
	}
	d, err := downloadAndCheck(ctx, reader, b)
	if isDamage(err) {
		err = usererr.Errorf(api.ExitFailed, "backup %s of %s: %w; nothing was changed", b.ID, b.Replica(), err).
			Hint("to find an intact one, run {form backups verify} on the same place; then name it with --backup")
	} else if err != nil {
		err = l.explain(err)
	}
	if err != nil {
		return nil, errors.Join(err, reader.Close())
	}
	// A node wrote the manifest, and must not send the next backups to a bucket of its choice.
	if s := d.Manifest.Schedule; s != nil && s.Place.IsS3() && !isSamePlace(s.Place, l.address) {
		d.Manifest.Schedule = nil
	}
	d.Manifest.Instance = b.Instance
	return d, nil
}

func isDamage(err error) bool {
	return errors.Is(err, series.ErrDamaged) || errors.Is(err, series.ErrNewer) || errors.Is(err, backup.ErrDamaged)
}

func (l *List) newReader(b Listed, beside *client.Store) (*series.Reader, error) {
	if err := os.MkdirAll(filepath.Dir(beside.Dir), 0o700); err != nil {
		return nil, err
	}
	return b.in.NewReader(l.key, filepath.Dir(beside.Dir))
}

func downloadAndCheck(ctx context.Context, reader *series.Reader, b Listed) (d *Downloaded, err error) {
	step := progress.Start(ctx, client.KindBackup, fmt.Sprintf("reading backup %s of %s", b.ID, b.Replica()))
	defer step.Done()
	d = &Downloaded{reader: reader}
	if d.content, err = reader.Download(ctx, b.ID); err != nil {
		return nil, err
	}
	if d.Manifest, err = backup.DecodeManifest(d.content.Manifest); err != nil {
		return nil, err
	}
	system, _ := d.content.DiskSize(series.SystemDisk)
	volumes, _ := d.content.DiskSize(series.VolumesDisk)
	if m := d.Manifest; m.DiskBytes != uint64(system) || m.NoVolumes != (volumes == 0) || m.Name != d.content.Name || m.Slot != b.Slot {
		return nil, fmt.Errorf("%w: its manifest does not fit its index", series.ErrDamaged)
	}
	return d, d.WriteDisks(ctx, io.Discard, true)
}

// transferMagic starts a disk as package vmhost sends and receives it.
const transferMagic = "fogdisk1"

// WriteDisks is like backup.File.Disks.
func (d *Downloaded) WriteDisks(ctx context.Context, w io.Writer, withSystem bool) error {
	for _, disk := range []int{series.SystemDisk, series.VolumesDisk} {
		size, blocks := d.content.DiskSize(disk)
		if size == 0 || disk == series.SystemDisk && !withSystem {
			continue
		}
		record := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(transferMagic), uint64(size)), uint64(blocks))
		if _, err := w.Write(record); err != nil {
			return err
		}
		if err := d.content.EachBlock(ctx, disk, func(i int64, content []byte) error {
			record = append(binary.BigEndian.AppendUint64(record[:0], uint64(i)), content...)
			_, err := w.Write(record)
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// OpenPack returns one CAR with the pack and its base. The backup has a CAR for each.
func (d *Downloaded) OpenPack() (io.Reader, error) {
	cars := d.content.Packs()
	if len(cars) != 2 {
		return nil, fmt.Errorf("%w: it lacks its pack or its base", series.ErrDamaged)
	}
	base := bufio.NewReader(cars[1])
	header, err := binary.ReadUvarint(base)
	if err == nil {
		_, err = io.CopyN(io.Discard, base, int64(header))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: its base: %v", series.ErrDamaged, err)
	}
	return io.MultiReader(cars[0], base), nil
}

// Verify restores backups without keeping the result: it decrypts them, rebuilds their disks, checks the hash
// of each block, and imports their packs into an empty store. It returns them with Problem set for each damaged
// one. An error means that it could not tell.
func (l *List) Verify(ctx context.Context, list []Listed, beside *client.Store) (checked []Listed, err error) {
	for len(list) > 0 {
		n := 1
		for n < len(list) && list[n].in == list[0].in {
			n++
		}
		more, err := l.verifySeries(ctx, list[:n], beside)
		if err != nil {
			return nil, l.explain(err)
		}
		checked, list = append(checked, more...), list[n:]
	}
	return checked, nil
}

// verifySeries downloads what the backups of one series share only once.
func (l *List) verifySeries(ctx context.Context, list []Listed, beside *client.Store) (checked []Listed, err error) {
	reader, err := l.newReader(list[0], beside)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()
	intactPacks := map[string]bool{}
	for _, b := range list {
		d, err := downloadAndCheck(ctx, reader, b)
		if err == nil && !intactPacks[d.Manifest.Pack+d.content.PacksID()] {
			err = d.checkPack(ctx, filepath.Dir(beside.Dir))
			intactPacks[d.Manifest.Pack+d.content.PacksID()] = err == nil
		}
		b.Problem = ""
		if err != nil {
			if exists, listErr := b.in.Has(ctx, b.ID); listErr != nil || exists && !isDamage(err) {
				return nil, err
			} else if !exists {
				progress.Note(ctx, client.KindBackup, "backup %s was deleted meanwhile", b.ID)
				continue
			}
			b.Problem = err.Error()
		}
		checked = append(checked, b)
	}
	return checked, nil
}

func (d *Downloaded) checkPack(ctx context.Context, parent string) (err error) {
	car, err := d.OpenPack()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(parent, "verify-*.tmp")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	s, err := store.Open(store.Config{Dir: dir})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	id, err := s.Import(ctx, car)
	switch {
	case errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrIncomplete), errors.Is(err, store.ErrNotFound):
		return fmt.Errorf("%w: its pack: %v", series.ErrDamaged, err)
	case err == nil && id.String() != d.Manifest.Pack:
		return fmt.Errorf("%w: it contains pack %s, but its manifest names %s", series.ErrDamaged, id, d.Manifest.Pack)
	}
	return err
}

// RequireIntact fails unless Verify has checked at least one backup, and has found no damage.
func RequireIntact(list []Listed) error {
	damaged := slices.DeleteFunc(slices.Clone(list), func(b Listed) bool { return b.Problem == "" })
	switch {
	case len(list) == 0:
		return usererr.Errorf(api.ExitNotFound, "no backup was left to check").Hint("run the same command again")
	case len(damaged) > 0:
		return usererr.Errorf(api.ExitFailed, "%d of %s cannot be restored", len(damaged), phrase.Count(len(list), "backup")).
			Hint("later backups may build on the damaged data; to store everything anew: {form backups now %s --full}", damaged[0].Replica())
	}
	return nil
}
