package packer

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// diffSettings compares everything except the layers and the record of the source. id is the CID
// of pack.
func diffSettings(id string, pack, rebuilt rootnode.Root) ([]SettingDifference, error) {
	out := []SettingDifference{}
	rebuilt.Layers, rebuilt.Source = pack.Layers, pack.Source
	if rebuilt.Run.Confidential == pack.Run.Confidential { // else the pack's layers may not suit it
		if same, err := store.PackCID(rebuilt); err != nil || same.String() == id {
			return out, err
		}
	}
	theirs, err := listSettings(pack)
	if err != nil {
		return nil, err
	}
	ours, err := listSettings(rebuilt)
	if err != nil {
		return nil, err
	}
	all := maps.Clone(theirs)
	maps.Copy(all, ours)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if string(theirs[name]) != string(ours[name]) {
			out = append(out, SettingDifference{name, string(theirs[name]), string(ours[name])})
		}
	}
	if len(out) == 0 {
		out = append(out, SettingDifference{Name: "unknown", Pack: `"settings that this version of form does not know"`})
	}
	return out, nil
}

// listSettings returns a pack's settings by their names in JSON. It shortens the hashes of passwords.
func listSettings(r rootnode.Root) (map[string]json.RawMessage, error) {
	r.Run.Users = slices.Clone(r.Run.Users)
	for i, u := range r.Run.Users {
		if u.PasswordHash != "" {
			r.Run.Users[i].PasswordHash = fmt.Sprintf("%.4x", sha256.Sum256([]byte(u.PasswordHash)))
		}
	}
	var out map[string]json.RawMessage
	for _, part := range []any{r, r.Run} {
		text, err := json.Marshal(part)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(text, &out); err != nil {
			return nil, err
		}
	}
	delete(out, "run")
	delete(out, "version") // follows from the rest
	return out, nil
}

const maxListedFiles = 50

func (d *LayerDifference) add(name, change string) {
	if len(d.Files) == maxListedFiles {
		d.More++
		return
	}
	d.Files = append(d.Files, FileDifference{"/" + name, change})
}

// A layerFile is an entry of a layer.
type layerFile struct {
	*tar.Header
	firstName string // of its inode, which hard links share
	sum       [sha256.Size]byte
}

// compareLayers reads the files of both images; either may be nil. It ignores the digests that the
// pack declares, and reads no more of the pack's content than the rebuilt layer has.
func (d *LayerDifference) compareLayers(ctx context.Context, s *store.Store, pack, rebuilt *rootnode.Entry) error {
	if pack != nil && rebuilt != nil {
		if pack.Kind != rebuilt.Kind || pack.Format != rebuilt.Format {
			d.add("", "type")
			return nil
		}
		if pack.Root == rebuilt.Root {
			return nil
		}
	}
	ours := map[string]layerFile{}
	always := func(*tar.Header) bool { return true }
	if err := walkLayer(ctx, s, rebuilt, always, func(f layerFile) { ours[f.Name] = f }); err != nil {
		return err
	}
	sameSize := func(h *tar.Header) bool { f, ok := ours[h.Name]; return ok && f.Size == h.Size }
	err := walkLayer(ctx, s, pack, sameSize, func(theirs layerFile) {
		if f, ok := ours[theirs.Name]; !ok {
			d.add(theirs.Name, "only-in-pack")
		} else if change := describeChange(theirs, f); change != "" {
			d.add(theirs.Name, change)
		}
		delete(ours, theirs.Name)
	})
	for _, name := range slices.Sorted(maps.Keys(ours)) {
		d.add(name, "only-in-rebuild")
	}
	return err
}

// walkLayer visits the entries of a layer, and hashes the files that hashes selects.
func walkLayer(ctx context.Context, s *store.Store, e *rootnode.Entry, hashes func(*tar.Header) bool, visit func(layerFile)) error {
	if e == nil {
		return nil
	}
	image, err := s.Path(*e)
	if err != nil {
		return err
	}
	firstNames := map[uint64]string{}
	return squashfs.Walk(image, func(f *squashfs.File) error {
		out := layerFile{Header: f.Header}
		if f.Typeflag == tar.TypeReg && hashes(f.Header) {
			if _, known := firstNames[f.Inode]; !known {
				firstNames[f.Inode] = f.Name
			}
			h := sha256.New()
			if _, err := f.WriteTo(h); err != nil {
				return fmt.Errorf("%q: %w", f.Name, err)
			}
			out.firstName, out.sum = firstNames[f.Inode], [sha256.Size]byte(h.Sum(nil))
		}
		visit(out)
		return ctx.Err()
	})
}

func describeChange(a, b layerFile) string {
	switch {
	case a.Typeflag != b.Typeflag || a.Devmajor != b.Devmajor || a.Devminor != b.Devminor:
		return "type"
	case a.Size != b.Size || a.sum != b.sum:
		return "content"
	case a.Linkname != b.Linkname || a.firstName != b.firstName:
		return "link"
	case a.Mode != b.Mode:
		return "mode"
	case a.Uid != b.Uid || a.Gid != b.Gid:
		return "owner"
	case !maps.Equal(a.PAXRecords, b.PAXRecords):
		return "attributes"
	case !a.ModTime.Equal(b.ModTime) && a.Name != "": // mksquashfs chooses the time of the root
		return "time"
	}
	return ""
}
