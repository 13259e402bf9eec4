// Package backup reads and writes backup files. A backup contains a replica's volumes and disk, which
// cannot be rebuilt, the pack that the instance ran, its settings and its secrets.
//
// The file is encrypted to the instance's owner. It contains a gzipped tar stream:
//
//	backup.json   the Manifest, with the secrets
//	pack.car      the pack, as form pack export writes it
//	system.disk   the replica's disk, as a node sends it; only in version 3
//	volumes.disk  the disk with the volumes, likewise; unless Manifest.NoVolumes
package backup

import (
	"archive/tar"
	"compress/gzip"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// Versions of the format.
const (
	VersionDisk = 2
	// VersionSystem adds the replica's disk. A reader of VersionDisk would
	// restore only the volumes, and so must refuse the file.
	VersionSystem = 3
	// VersionSettings has neither disk nor volumes. Nodes write it for a project's service that has several replicas.
	VersionSettings = 4
)

// Manifest describes the instance in a backup.
type Manifest struct {
	Version  int               `json:"version"`            // set by WriteDisks
	Name     string            `json:"name"`               // of the instance
	Instance string            `json:"instance,omitempty"` // its ID; a stored backup may lack it
	Slot     int               `json:"slot"`
	Made     time.Time         `json:"made"`
	Pack     string            `json:"pack"` // its CID
	Env      map[string]string `json:"env,omitempty"`
	Replicas int               `json:"replicas"`
	// DiskBytes is the size of the replica's disk, or 0 if the backup has only volumes. NoVolumes means
	// that it has only the disk.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	NoVolumes bool   `json:"no_volumes,omitempty"`
	// Settings may be nil in a stored backup, which then lacks even the names of secrets.
	Settings *Settings `json:"settings,omitempty"`
	// Confidential is nil unless the disks are encrypted.
	Confidential *Confidential `json:"confidential,omitempty"`
	// Secrets is empty if the backup omits them. They are not in a Manifest's JSON, which is printed.
	Secrets []Secret `json:"-"`
	// Schedule is the instance's schedule of backups, with its credentials. It is nil if the backup omits secrets.
	Schedule *Schedule `json:"-"`
	// Restored is the time until which the instance supersedes the backups of others with its name. It is zero
	// for an instance that began empty.
	Restored time.Time `json:"restored,omitzero"`
}

// Settings are the settings of an instance that its pack does not determine.
type Settings struct {
	// Whole may be nil in a stored backup, which then has only the fields up to Domains. Those repeat parts of Whole,
	// and --json prints them. Use Manifest.Spec, and add no others.
	Whole *appspec.Spec `json:"-"`

	Labels     map[string]string      `json:"labels,omitempty"`
	Region     string                 `json:"region,omitempty"`
	SSHKeys    []string               `json:"ssh_keys,omitempty"`
	Operators  []stmt.Key             `json:"operators,omitempty"`
	Hosts      string                 `json:"hosts,omitempty"`     // HostsNamed or HostsAny, if the owner has chosen
	Voters     int                    `json:"voters,omitempty"`    // only their number: the nodes may be gone
	Replicate  string                 `json:"replicate,omitempty"` // the mode of the instance's copies; "": never chosen
	Copies     int                    `json:"copies,omitempty"`
	Jobs       map[string]appspec.Job `json:"jobs,omitempty"`
	JobsPaused bool                   `json:"jobs_paused,omitempty"`
	Domains    []string               `json:"domains,omitempty"` // as in the spec
	// SecretNames lists the instance's secrets as run.NeededSecret names them, also if the backup
	// omits their values.
	SecretNames []string `json:"secret_names,omitempty"`
	// Variables names the variables in the instance's bundle, also if the backup omits their values.
	Variables []string `json:"variables,omitempty"`
}

// Secret is a secret of the instance, with its value.
type Secret struct {
	Name  string `json:"name"`
	Env   bool   `json:"env,omitempty"`
	Value []byte `json:"value"`
}

// storedManifest is the content of backup.json.
type storedManifest struct {
	Manifest
	Secrets  []Secret      `json:"secrets,omitempty"`
	Signed   *signedSource `json:"signed,omitempty"`
	Schedule *Schedule     `json:"schedule,omitempty"`
	Whole    []byte        `json:"spec,omitempty"` // from crdt.EncodeSpec
}

const (
	manifestName = "backup.json"
	packName     = "pack.car"
	diskName     = "volumes.disk"
	systemName   = "system.disk"

	maxManifest = 8 << 20
)

// Errors of [Open] and of the methods of [File].
var (
	ErrWrongOwner = errors.New("it was made for another owner's key")
	ErrDamaged    = errors.New("it is not a complete backup")
)

// WriteDisks writes a backup to w. pack is called twice, and must write the same bytes each time. from supplies the
// replica's disk if the manifest has DiskBytes, and then the disk with the volumes, both as a node sends them.
func WriteDisks(w io.Writer, owner stmt.Key, m Manifest, pack func(io.Writer) error, systemSize, volumesSize int64, from io.Reader) error {
	if m.Version = VersionDisk; m.DiskBytes > 0 {
		m.Version = VersionSystem
	}
	return writeParts(w, owner, m, pack, func(to *tar.Writer) error {
		for _, name := range m.diskNames() {
			size := map[string]int64{systemName: systemSize, diskName: volumesSize}[name]
			if err := to.WriteHeader(tarHeader(m, name, size)); err != nil {
				return err
			}
			if _, err := io.CopyN(to, from, size); err != nil {
				return err
			}
		}
		return nil
	})
}

// diskNames lists the entries that follow the pack.
func (m Manifest) diskNames() (names []string) {
	if m.DiskBytes > 0 {
		names = append(names, systemName)
	}
	if !m.NoVolumes {
		names = append(names, diskName)
	}
	return names
}

func tarHeader(m Manifest, name string, size int64) *tar.Header {
	return &tar.Header{Name: name, Mode: 0o600, Size: size, ModTime: m.Made}
}

func writeParts(w io.Writer, owner stmt.Key, m Manifest, pack func(io.Writer) error, volumes func(*tar.Writer) error) error {
	sealed, err := seal.Writer(w, owner)
	if err != nil {
		return err
	}
	level := gzip.BestSpeed
	if m.Confidential != nil {
		level = gzip.NoCompression // the disks are ciphertext, and the pack is compressed
	}
	packed, err := gzip.NewWriterLevel(sealed, level)
	if err != nil {
		return err
	}
	to := tar.NewWriter(packed)
	text, err := m.marshal()
	if err != nil {
		return err
	}
	var size byteCounter
	if err := pack(&size); err != nil {
		return err
	}
	for _, part := range []struct {
		name  string
		size  int64
		write func(io.Writer) error
	}{
		{manifestName, int64(len(text)), func(w io.Writer) error { _, err := w.Write(text); return err }},
		{packName, int64(size), pack},
	} {
		if err := to.WriteHeader(tarHeader(m, part.name, part.size)); err != nil {
			return err
		}
		if err := part.write(to); err != nil {
			return err
		}
	}
	if err := volumes(to); err != nil {
		return err
	}
	return errors.Join(to.Close(), packed.Close(), sealed.Close())
}

type byteCounter int64

func (c *byteCounter) Write(p []byte) (int, error) {
	*c += byteCounter(len(p))
	return len(p), nil
}

// File is an open backup. Call Pack first, and then Disk or Disks.
type File struct {
	Manifest Manifest
	in       *tar.Reader
	all      io.Reader    // read to its end, to verify that the file is complete
	rewind   func() error // returns to the first disk; nil for a pipe
	isUsed   bool         // Disks was called
}

// CanRewind reports whether Disks can be called more than once.
func (f *File) CanRewind() bool { return f.rewind != nil }

// Open reads a backup's manifest.
func Open(r io.Reader, key ed25519.PrivateKey) (*File, error) {
	seeker, ok := r.(io.Seeker)
	if !ok {
		return openStream(r, key)
	}
	start, seekErr := seeker.Seek(0, io.SeekCurrent)
	f, err := openStream(r, key)
	if err != nil || seekErr != nil { // a pipe cannot seek
		return f, err
	}
	f.rewind = func() error {
		if _, err := seeker.Seek(start, io.SeekStart); err != nil {
			return err
		}
		again, err := openStream(r, key)
		if err != nil {
			return err
		}
		f.in, f.all = again.in, again.all
		return f.expectEntry(packName)
	}
	return f, nil
}

func openStream(r io.Reader, key ed25519.PrivateKey) (*File, error) {
	opened, err := seal.Reader(r, key)
	switch {
	case errors.Is(err, seal.ErrNotForUs):
		return nil, ErrWrongOwner
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	packed, err := gzip.NewReader(opened)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	f := &File{in: tar.NewReader(packed), all: packed}
	if err := f.expectEntry(manifestName); err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.LimitReader(f.in, maxManifest))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if f.Manifest, err = DecodeManifest(text); err != nil {
		return nil, err
	}
	return f, nil
}

// Disk is Disks for the volumes only.
func (f *File) Disk(w io.Writer) error { return f.Disks(w, false) }

// Disks writes to w the replica's disk, if withSystem is set, and then the disk with the volumes. They
// are complete only if Disks returns nil. An error from w is not reported as ErrDamaged.
func (f *File) Disks(w io.Writer, withSystem bool) error {
	if f.isUsed && f.CanRewind() {
		if err := f.rewind(); err != nil {
			return err
		}
	}
	f.isUsed = true
	for _, name := range f.Manifest.diskNames() {
		if err := f.expectEntry(name); err != nil {
			return err
		}
		to := &errorRecorder{w: w}
		if name == systemName && !withSystem {
			to.w = io.Discard
		}
		if _, err := io.Copy(to, f.in); to.err != nil {
			return to.err
		} else if err != nil {
			return fmt.Errorf("%w: %w", ErrDamaged, err)
		}
	}
	if _, err := io.Copy(io.Discard, f.all); err != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return nil
}

// errorRecorder separates a writer's errors from those of the reader.
type errorRecorder struct {
	w   io.Writer
	err error
}

func (t *errorRecorder) Write(p []byte) (n int, err error) {
	n, t.err = t.w.Write(p)
	return n, t.err
}

// Check reads a backup to its end, and returns an error unless it is complete.
func Check(r io.Reader, key ed25519.PrivateKey) (Manifest, error) {
	f, err := Open(r, key)
	if err != nil {
		return Manifest{}, err
	}
	pack, err := f.Pack()
	if err == nil {
		_, err = io.Copy(io.Discard, pack)
	}
	if err != nil {
		return f.Manifest, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return f.Manifest, f.Disk(io.Discard)
}

func (f *File) expectEntry(name string) error {
	h, err := f.in.Next()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if h.Name != name {
		return fmt.Errorf("%w: found %q instead of %s", ErrDamaged, h.Name, name)
	}
	return nil
}

// Pack returns the pack as a CAR stream.
func (f *File) Pack() (io.Reader, error) { return f.in, f.expectEntry(packName) }
