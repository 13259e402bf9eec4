package appdata

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// folder is the path of the console's folder.
type folder string

// FileRequest asks for a backup in a new file.
type FileRequest struct {
	Request
	File      string `json:"file"` // relative to the console's folder
	Slot      *int   `json:"slot"` // may be nil for an app with one replica
	NoSecrets bool   `json:"no_secrets"`
}

// WrittenFile describes a backup.
type WrittenFile struct {
	Path  string `json:"path"`
	Bytes int64  `json:"size_bytes"`
}

func (f folder) writeBackup(ctx context.Context, c *client.Client, i api.Instance, r FileRequest) (WrittenFile, error) {
	ref := client.Ref{Text: i.Name, Name: i.ID, Slot: -1}
	if r.Slot != nil {
		ref.Slot = *r.Slot
	}
	var cleanUp error // after the backup was complete
	size, err := f.createFile(r.File, func(w io.Writer) error {
		done, err := backups.Create(ctx, c, backups.Request{Instance: ref, To: w, NoSecrets: r.NoSecrets})
		if done.Complete {
			cleanUp, err = err, nil
		}
		return err
	})
	if err != nil {
		return WrittenFile{}, err
	}
	path := filepath.Join(string(f), r.File)
	progress.Note(ctx, client.KindBackup, "%s has the backup (%s); only your key can open it", path, phrase.Bytes(uint64(size)))
	return WrittenFile{path, size}, cleanUp
}

// createFile writes a file that gets its name only when it is complete. It replaces no file, and follows no
// link out of the folder.
func (f folder) createFile(name string, write func(io.Writer) error) (size int64, err error) {
	if !filepath.IsLocal(name) {
		return 0, usererr.Errorf(api.ExitUsage, "%.80q is not a file below %s", name, f).
			Hint("name a file such as app.backup, or use {form backups create} in a terminal")
	}
	root, err := os.OpenRoot(string(f))
	if err != nil {
		return 0, err
	}
	defer root.Close() // read-only
	exists := usererr.Errorf(api.ExitUsage, "%s exists, and the console replaces no file", name).Hint("choose another name")
	if _, err := root.Lstat(name); err == nil {
		return 0, exists
	}
	partial := filepath.Join(filepath.Dir(name), ".backup-"+rand.Text())
	file, err := root.OpenFile(partial, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return 0, usererr.Errorf(api.ExitFailed, "cannot create %s: %w", name, errors.Unwrap(err)).Hint("choose an existing folder below %s", f)
	}
	if err = write(file); err == nil {
		size, err = file.Seek(0, io.SeekCurrent)
	}
	if err = errors.Join(err, file.Sync(), file.Close()); err == nil {
		err = renameToNew(root, partial, name)
	}
	if errors.Is(err, fs.ErrExist) {
		err = exists
	}
	if err != nil {
		return 0, errors.Join(err, root.Remove(partial))
	}
	return size, syncFolder(root, filepath.Dir(name))
}

// renameToNew fails if the name is taken. It makes no hard link, because some file systems have none.
func renameToNew(root *os.Root, from, to string) error {
	reserved, err := root.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	if err = reserved.Close(); err == nil {
		err = root.Rename(from, to)
	}
	if err != nil {
		return errors.Join(err, root.Remove(to))
	}
	return nil
}

func syncFolder(root *os.Root, name string) error {
	dir, err := root.Open(name)
	if err != nil {
		return err
	}
	defer dir.Close()                                       // read-only
	if err := dir.Sync(); !errors.Is(err, syscall.EINVAL) { // some shared file systems cannot sync a folder
		return err
	}
	return nil
}
