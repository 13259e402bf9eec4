package run

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
)

// Limits of Data.
const (
	MaxSecretParts = 16  // of one file
	MaxEdited      = 256 // paths of one Carry
)

// Data describes the writable mounts of a compose service. All their files are in its volumes.
type Data struct {
	Seeds []Seed `json:"seeds,omitempty" cbor:"seeds,omitempty"`
	Views []View `json:"views,omitempty" cbor:"views,omitempty"`
	// Hidden lists the paths of volumes that are not mounted at that path. Only Views show them.
	Hidden []string `json:"hidden,omitempty" cbor:"hidden,omitempty"`
	// NoCopy lists the mount paths at which a new volume begins empty, instead of with the image's files.
	NoCopy []string `json:"no_copy,omitempty" cbor:"no_copy,omitempty"`
}

// Place is a file or folder in a volume.
type Place struct {
	Volume string `json:"volume" cbor:"volume"`               // its Volume.Path
	Sub    string `json:"sub,omitempty" cbor:"sub,omitempty"` // relative to the volume; "": all of it
}

// OnDisk returns the path of the place, relative to the volume disk.
func (p Place) OnDisk() string { return path.Join(Volume{Path: p.Volume}.Folder(), p.Sub) }

// Seed is the local side of a writable mount. Before the app starts, the guest merges the changes
// since the previous seed into the folder at Place.
type Seed struct {
	Place
	Name   string `json:"name" cbor:"name"`                     // the local path
	Target string `json:"target" cbor:"target"`                 // the path at which it was first mounted
	File   bool   `json:"file,omitempty" cbor:"file,omitempty"` // the folder has one file, named like Target
	// Missing means that the local path does not exist, so the folder stays as it is.
	Missing bool         `json:"missing,omitempty" cbor:"missing,omitempty"`
	Source  string       `json:"source,omitempty" cbor:"source,omitempty"` // a folder of the pack; "": no files
	Secrets []SecretFile `json:"secrets,omitempty" cbor:"secrets,omitempty"`
	Carry   []Carry      `json:"carry,omitempty" cbor:"carry,omitempty"`
}

// SecretFile is a file of a Seed whose content is a secret.
type SecretFile struct {
	Path   string `json:"path" cbor:"path"` // relative to the seed
	Source string `json:"source" cbor:"source"`
	Parts  int    `json:"parts,omitempty" cbor:"parts,omitempty"` // see SecretParts
}

// SecretParts returns the names of the secrets that make up a file. parts is 0 for a single secret.
func SecretParts(source string, parts int) []string {
	names := []string{source}
	for n := 1; n < parts; n++ {
		names = append(names, source+"."+strconv.Itoa(n))
	}
	return names
}

// Carry names a writable copy of version acb620b3. The app's changes to that copy are on the
// replica's disk, and the guest copies them into the seed's folder.
type Carry struct {
	From string `json:"from" cbor:"from"` // the copy's Mount.Source
	// Edited lists the paths of the seed that differ from the copy's pack. It counts only if Compared.
	Edited   []string `json:"edited,omitempty" cbor:"edited,omitempty"`
	Compared bool     `json:"compared,omitempty" cbor:"compared,omitempty"`
}

// View mounts a Place at Path. The guest creates a missing place.
type View struct {
	Place
	Path     string `json:"path" cbor:"path"`
	File     bool   `json:"file,omitempty" cbor:"file,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty" cbor:"read_only,omitempty"`
}

func (d Data) String() string {
	var list []string
	for _, s := range d.Seeds {
		list = append(list, s.Name+":"+s.Target)
	}
	for _, v := range d.Views {
		list = append(list, v.Path+" (in "+v.Volume+")")
	}
	for _, target := range d.NoCopy {
		list = append(list, target+" (nocopy)")
	}
	return fmt.Sprint(list)
}

// NeedsMerging reports whether a guest that knows neither Data nor Mount.Parts would run the pack
// wrongly. For such a guest, a seed without files is an ordinary volume.
func (s Settings) NeedsMerging() bool {
	return len(s.Data.Views)+len(s.Data.Hidden) > 0 ||
		slices.ContainsFunc(s.Mounts, func(m Mount) bool { return m.Parts > 0 }) ||
		slices.ContainsFunc(s.Data.Seeds, func(s Seed) bool { return s.Source != "" || len(s.Secrets)+len(s.Carry) > 0 })
}

// SecretNames returns the names of the secrets that the mounts and seeds need.
func (s Settings) SecretNames() (names []string) {
	for _, m := range s.Mounts {
		if m.Kind == MountSecret {
			names = append(names, SecretParts(m.Source, m.Parts)...)
		}
	}
	for _, seed := range s.Data.Seeds {
		for _, f := range seed.Secrets {
			names = append(names, SecretParts(f.Source, f.Parts)...)
		}
	}
	return names
}

func isSecretSource(name string, parts int) bool {
	return isBelowRoot("/"+name) && !strings.Contains(name, "/") && parts >= 0 && parts <= MaxSecretParts
}

func (d Data) check(volumes []Volume) error {
	if n := max(len(d.Seeds), len(d.Views), len(d.Hidden), len(d.NoCopy)); n > MaxMounts {
		return fmt.Errorf("%d mounts: at most %d are allowed", n, MaxMounts)
	}
	exists := func(p Place) bool {
		return slices.ContainsFunc(volumes, func(v Volume) bool { return v.Path == p.Volume }) && (p.Sub == "" || isBelowRoot("/"+p.Sub))
	}
	for _, s := range d.Seeds {
		if !exists(s.Place) || !isBelowRoot(s.Target) || s.Source != "" && !isBelowRoot(s.Source) ||
			slices.ContainsFunc(s.Secrets, func(f SecretFile) bool { return !isBelowRoot("/"+f.Path) || !isSecretSource(f.Source, f.Parts) }) ||
			slices.ContainsFunc(s.Carry, func(c Carry) bool { return !isBelowRoot(c.From) || len(c.Edited) > MaxEdited }) {
			return fmt.Errorf("the writable mount at %.80q is invalid", s.Target)
		}
	}
	for _, v := range d.Views {
		if !exists(v.Place) || !isBelowRoot(v.Path) {
			return fmt.Errorf("cannot mount %.80q at %.80q", path.Join(v.Volume, v.Sub), v.Path)
		}
	}
	return nil
}
