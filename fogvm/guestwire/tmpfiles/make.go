package tmpfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// Make creates an item below root with owner uid:gid; -1 keeps that ID. It follows no links, so it
// changes nothing elsewhere.
func Make(root string, item Item, uid, gid int) error {
	top := "/" + strings.SplitN(item.Path, "/", 3)[1]
	name := strings.TrimPrefix(item.Path, top+"/")
	if err := os.MkdirAll(filepath.Join(root, top), 0o755); err != nil {
		return err
	}
	dir, err := os.OpenRoot(filepath.Join(root, top))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := makeParents(dir, path.Dir(name)); err != nil {
		return err
	}
	switch item.Kind {
	case Link:
		return makeLink(dir, name, item)
	case Dir:
		err = makeFolder(dir, name)
	case File:
		err = makeFile(dir, name, item)
	}
	if err != nil {
		return err
	}
	if uid >= 0 || gid >= 0 {
		if err := dir.Lchown(name, uid, gid); err != nil {
			return err
		}
	}
	if item.Mode != nil { // after chown, which clears mode bits
		return dir.Chmod(name, *item.Mode)
	}
	return nil
}

func makeParents(in *os.Root, dir string) error {
	if dir == "." {
		return nil
	}
	if err := makeParents(in, path.Dir(dir)); err != nil {
		return err
	}
	return makeFolder(in, dir)
}

func makeFolder(in *os.Root, name string) error {
	err := in.Mkdir(name, 0o755)
	if !errors.Is(err, fs.ErrExist) {
		return err
	}
	if st, err := in.Lstat(name); err != nil {
		return err
	} else if !st.IsDir() {
		return fmt.Errorf("%s exists and is not a folder", name)
	}
	return nil
}

func makeFile(in *os.Root, name string, item Item) error {
	flags := os.O_WRONLY | os.O_CREATE | os.O_EXCL
	if st, err := in.Lstat(name); err == nil {
		if !st.Mode().IsRegular() {
			return errors.New("it exists and is not a regular file")
		}
		if !item.Replace {
			return nil
		}
		flags = os.O_WRONLY | os.O_TRUNC
	}
	f, err := in.OpenFile(name, flags, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(item.Text)
	return errors.Join(err, f.Close())
}

func makeLink(in *os.Root, name string, item Item) error {
	err := in.Symlink(item.Target, name)
	if !errors.Is(err, fs.ErrExist) {
		return err
	}
	if !item.Replace {
		return nil
	}
	if err := in.Remove(name); err != nil { // fails for a folder that is not empty
		return err
	}
	return in.Symlink(item.Target, name)
}
