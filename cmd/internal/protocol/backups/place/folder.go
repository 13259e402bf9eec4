package place

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"syscall"
)

// PartSuffix ends the name of a file that Put has not finished. A crash may leave such a file.
const PartSuffix = ".part"

// Folder is a Place in an existing folder of this machine. It follows no link out of that folder.
type Folder struct {
	Dir string
	// CheckRoom, if not nil, may refuse to store so many bytes.
	CheckRoom func(bytes int64) error
}

func (f Folder) withRoot(ctx context.Context, use func(*os.Root) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	root, err := os.OpenRoot(f.Dir)
	if err != nil { // not wrapped: a missing place must not look like a missing object
		return fmt.Errorf("cannot open the folder: %v", err)
	}
	return errors.Join(use(root), root.Close())
}

// Put implements Place.
func (f Folder) Put(ctx context.Context, name string, data []byte) error {
	return f.withRoot(ctx, func(root *os.Root) error {
		err := checkName(name)
		if err == nil && f.CheckRoom != nil {
			err = f.CheckRoom(int64(len(data)))
		}
		if err == nil {
			err = makeFolders(root, path.Dir(name))
		}
		if err != nil {
			return err
		}
		file, err := root.OpenFile(name+PartSuffix, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		if _, err = file.Write(data); err == nil {
			err = file.Sync()
		}
		if err = errors.Join(err, file.Close()); err == nil {
			err = root.Rename(name+PartSuffix, name)
		}
		if err != nil {
			return errors.Join(err, root.Remove(name+PartSuffix))
		}
		return syncFolder(root, path.Dir(name))
	})
}

// makeFolders creates a folder and its parents, so that they survive a power cut.
func makeFolders(root *os.Root, name string) error {
	if _, err := root.Stat(name); !errors.Is(err, fs.ErrNotExist) || name == "." {
		return err
	}
	if err := makeFolders(root, path.Dir(name)); err != nil {
		return err
	}
	if err := root.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncFolder(root, path.Dir(name))
}

func syncFolder(root *os.Root, name string) error {
	dir, err := root.Open(name)
	if err != nil {
		return err
	}
	if err = dir.Sync(); errors.Is(err, syscall.EINVAL) { // some network file systems cannot sync a folder
		err = nil
	}
	return errors.Join(err, dir.Close())
}

// Get implements Place.
func (f Folder) Get(ctx context.Context, name string, limit int64) (data []byte, err error) {
	err = f.withRoot(ctx, func(root *os.Root) error {
		file, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a pipe must not block
		if err != nil {
			return err
		}
		defer file.Close() // read-only
		if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
			return errors.Join(err, fmt.Errorf("%s is not a file", name))
		}
		data, err = takeAtMost(file, limit)
		return err
	})
	return data, err
}

// List implements Place.
func (f Folder) List(ctx context.Context, folder string) (list []Entry, err error) {
	err = f.withRoot(ctx, func(root *os.Root) error {
		dir, err := root.OpenFile(folder, os.O_RDONLY|syscall.O_DIRECTORY, 0)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil {
			return err
		}
		defer dir.Close() // read-only
		for {
			infos, err := dir.Readdir(1024) // it skips files that vanish meanwhile
			if errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			for _, info := range infos {
				if info.IsDir() {
					list = append(list, Entry{Name: info.Name(), IsFolder: true})
				} else {
					list = append(list, Entry{Name: info.Name(), Size: info.Size()})
				}
			}
			if len(list) > MaxEntries {
				return fmt.Errorf("%s: %w", folder, ErrTooLarge)
			}
		}
	})
	return list, err
}

// Delete implements Place.
func (f Folder) Delete(ctx context.Context, name string) error {
	return f.withRoot(ctx, func(root *os.Root) error {
		if err := root.Remove(name); errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil {
			return err
		}
		return syncFolder(root, path.Dir(name))
	})
}
