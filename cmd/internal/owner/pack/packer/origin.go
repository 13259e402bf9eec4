package packer

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/distribution/reference"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/build/dockerfile"
	"github.com/formthefog/formation/store/formfile"
)

// Folder is a build context, as far as it is known before the build.
type Folder struct {
	Dir  string // absolute
	File string // the Formfile or Dockerfile, absolute; it may not exist
	// IsFileNamed means that the request names File, and that Dir alone would lead to another one.
	IsFileNamed bool
	Name        string // of the pack, unless the request names it
	Dockerfile  string // File, or the one that its FROM names, or ""
}

// HasOwnName reports whether the Formfile gives the pack another name than that of its folder.
func (f Folder) HasOwnName() bool { return f.Name != formfile.NearestName(filepath.Base(f.Dir)) }

// FindFolder returns the folder that Draft would build. It returns false for any other source, and for a mistake that
// Draft will report. A folder without a Formfile or Dockerfile is no such mistake: -f may yet name one.
func FindFolder(r Request) (f Folder, found bool) {
	if _, notCID := cid.Decode(r.Source); notCID == nil {
		return f, false
	}
	src, err := findSource(r.Source, r.File)
	if src.dir == "" {
		return f, false
	}
	isAbsent := err != nil || firstExisting("", src.name) == ""
	if isAbsent && r.File != "" {
		return f, false
	}
	if f.Dir, err = filepath.Abs(src.dir); err != nil {
		return f, false
	}
	if f.File, err = filepath.Abs(src.name); err != nil {
		return f, false
	}
	usual, _ := findInFolder(f.Dir, "") // with an error, the folder has no such file
	f.Name, f.IsFileNamed = formfile.NearestName(filepath.Base(f.Dir)), usual.name != f.File
	if src.kind == sourceDockerfile {
		f.Dockerfile = f.File
	} else if !isAbsent {
		in := buildInput{source: src}
		if in.loadFormfile() != nil {
			return f, false
		}
		f.Name = in.file.Name
		if in.from.kind == sourceDockerfile {
			f.Dockerfile = in.from.name
		}
	}
	return f, true
}

// CheckSource finds the mistakes of a request that need neither a build nor the swarm.
func CheckSource(r Request) error {
	_, err := readContext(r)
	return err
}

// ListSetArgs returns the names of the build arguments that get a value. It omits proxies, which belong to the machine.
func (r Request) ListSetArgs() (names []string) {
	for _, arg := range r.BuildArgs {
		name, _, hasValue := strings.Cut(arg, "=")
		if _, isSet := r.Env[name]; (hasValue || isSet) && !strings.HasSuffix(strings.ToLower(name), "_proxy") {
			names = append(names, name)
		}
	}
	return names
}

// MentionsArg reports whether the folder's Dockerfile has the name of a build argument, and so may use it.
func (f Folder) MentionsArg(name string) (bool, error) {
	text, err := ReadFileStart(f.Dockerfile, dockerfile.MaxBytes)
	if os.IsNotExist(err) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	return regexp.Match(`\b`+regexp.QuoteMeta(name)+`\b`, text)
}

// RepositoryOf returns the name, without a tag, of the registry's image that a request names, or "".
func RepositoryOf(r Request) string {
	src, err := findSource(r.Source, r.File)
	if err != nil || src.kind != sourceRegistry {
		return ""
	}
	named, err := reference.ParseNormalizedNamed(src.name)
	if err != nil {
		return ""
	}
	return reference.FamiliarName(named)
}

// Repository returns the name, without a tag, of the image that a draft runs unchanged. It is "" for a build, for an
// existing pack, and for an image file without a name.
func (d Draft) Repository() string {
	if d.image == nil || strings.HasPrefix(d.image.Name, dockerfileOrigin) {
		return ""
	}
	tagged, _, _ := strings.Cut(d.image.Name, "@")
	pulled := Label(d.Root.Run, pulledLabel)
	named, err := reference.ParseNormalizedNamed(cmp.Or(pulled, tagged))
	if err != nil || pulled == "" && (!strings.Contains(tagged, ":") || strings.HasPrefix(tagged, "image:")) {
		return ""
	}
	return reference.FamiliarName(named)
}
