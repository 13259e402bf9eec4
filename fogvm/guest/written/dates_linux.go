package written

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/codes"
)

// All files of a pack have one early time, so whatever an app has compiled from them seems up to date for ever. A file
// that a release changes therefore gets the present time, as after git pull. That makes it a start-up file.

// Limits of listCode, which delays the start of a release.
const (
	maxCodeEntries   = 5000
	maxCodeFileBytes = 256 << 10
	maxCodeBytes     = 16 << 20
)

var (
	libraryFolders = []string{"node_modules", "vendor", "site-packages", ".git"}
	mediaTypes     = []string{".png", ".jpg", ".jpeg", ".gif", ".webp", ".woff", ".woff2", ".ttf"}
)

// listCode returns the digests of the pack's files in the app's places. Upper levels come first.
func (d *Disk) listCode() (map[string]string, error) {
	code, entries, bytes := map[string]string{}, 0, int64(0)
	for folders := d.Places.folders(); len(folders) > 0; folders = folders[1:] {
		found, err := os.ReadDir(string(d.pack) + folders[0])
		if err != nil && !isAbsent(err) {
			return nil, err
		}
		for _, f := range found {
			if entries++; entries > maxCodeEntries || bytes > maxCodeBytes {
				return code, nil
			}
			name := path.Join(folders[0], f.Name())
			if f.IsDir() && !slices.Contains(libraryFolders, f.Name()) {
				folders = append(folders, name)
			}
			if !f.Type().IsRegular() || slices.Contains(mediaTypes, path.Ext(name)) {
				continue
			}
			e, err := d.pack.find(name)
			if e != nil && e.Size() <= maxCodeFileBytes {
				bytes += e.Size()
				code[name], err = e.digest()
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return code, nil
}

// noteCode fills record.Code, once the app may have compiled something.
func (d *Disk) noteCode() (isNoted bool, err error) {
	if d.CodePack == d.Pack {
		return false, nil
	}
	if level, err := d.findLevel(); level == codes.WrittenNothing && len(d.Mounted) == 0 || err != nil {
		return false, err
	}
	code, err := d.listCode()
	if err == nil {
		d.Code, d.CodePack = code, d.Pack
	}
	return err == nil, err
}

// dateChanges gives the present time to the files that differ from those of the previous pack.
func (d *Disk) dateChanges() error {
	if len(d.Code) == 0 || d.CodePack == d.Pack {
		return nil
	}
	code, err := d.listCode()
	if err != nil {
		return err
	}
	var errs []error
	now := time.Now()
	for name, digest := range code { // any order: the files are independent
		if was, isKnown := d.Code[name]; isKnown && was != digest && !isWithin(name, d.Mounted) {
			errs = append(errs, d.dateFile(name, now))
		}
	}
	d.Code, d.CodePack = code, d.Pack
	return errors.Join(errs...)
}

// dateFile leaves a path alone at which the disk hides the pack's file.
func (d *Disk) dateFile(name string, at time.Time) error {
	for folder := name; folder != "/"; folder = path.Dir(folder) {
		if own, err := d.upper.findDirectly(folder); err != nil || own != nil && (folder == name || !own.isTransparent()) {
			return err
		}
	}
	if err := os.Chtimes(string(d.root)+name, at, at); err != nil {
		return err
	}
	own, err := d.upper.find(name)
	if own == nil {
		return errors.Join(err, &fs.PathError{Op: "date", Path: name, Err: fs.ErrNotExist})
	}
	return d.addStartUp(own, true)
}
