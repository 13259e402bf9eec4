package download

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// PlaceVariable names a folder or a URL that replaces all other places.
const PlaceVariable = "FORM_RELEASE"

// recordFile is next to form. The install script writes into it the place that it installed from.
const recordFile = ".form-release"

// scripts/release/build.sh sets these through the linker.
var (
	// linkedSums is NAME=SHA256,NAME=SHA256. The form inside the package cannot contain the package's
	// hash, and has only its name.
	linkedSums string
	linkedURL  string // where the release is published; may be empty
)

// Own returns the release of the running program. cacheDir is form's cache folder.
//
// A released form looks in its own folder, at the place that it was installed from, and at the address
// that it was built for. A form in the bin folder of a checkout looks in dist/release and dist.
func Own(getenv func(string) string, cacheDir string) *Release {
	self, err := os.Executable()
	if err == nil {
		self, err = filepath.EvalSymlinks(self)
	}
	if err != nil {
		self = "" // the other places may be enough
	}
	r := locate(self, linkedSums, linkedURL, getenv(PlaceVariable))
	r.CacheDir = filepath.Join(cacheDir, "release")
	return r
}

func locate(self, sums, url, chosen string) *Release {
	r := &Release{Sums: map[string]string{}}
	for entry := range strings.SplitSeq(sums, ",") {
		if name, sum, _ := strings.Cut(entry, "="); name != "" {
			r.Sums[name] = sum
		}
	}
	add := func(place string) {
		if place != "" && !slices.Contains(r.Places, place) {
			r.Places = append(r.Places, place)
		}
	}
	dir := filepath.Dir(self)
	switch root := filepath.Dir(dir); {
	case chosen != "":
		add(chosen)
		return r
	case self == "":
	case len(r.Sums) > 0:
		for name := range r.Sums {
			if exists(filepath.Join(dir, name)) {
				add(dir)
			}
		}
		if record, err := os.ReadFile(filepath.Join(dir, recordFile)); err == nil {
			add(strings.TrimSuffix(string(record), "\n"))
		}
	case filepath.Base(dir) == "bin" && exists(filepath.Join(root, "scripts/package/nfpm.yaml")):
		r.checkout = root
		if release := filepath.Join(root, "dist/release"); exists(release) {
			add(release)
		}
	}
	add(url)
	return r
}

// findUnlisted returns the package that make deb built in the checkout, unless make release ran later.
func (r *Release) findUnlisted(item Item) (path string) {
	if r.checkout == "" {
		return ""
	}
	dist := filepath.Join(r.checkout, "dist")
	newest := modTime(filepath.Join(dist, "release", sumsFile))
	entries, _ := os.ReadDir(dist) // without the folder, Fetch says how to build it
	for _, e := range entries {
		if file := filepath.Join(dist, e.Name()); item.matches(e.Name()) && modTime(file).After(newest) {
			path, newest = file, modTime(file)
		}
	}
	return path
}

// modTime returns the zero time for a file that does not exist.
func modTime(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
