package packer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/distribution/reference"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/spell"
	"github.com/formthefog/formation/store/formfile"
)

type packSource struct {
	kind sourceKind
	name string // the path of the file, "-", or the image's reference
	dir  string // the context of a Formfile or Dockerfile
}

type sourceKind int

const (
	sourceFormfile sourceKind = iota
	sourceDockerfile
	sourceArchive // an image file, an OCI layout, or standard input
	sourceRegistry
)

// findSource resolves an argument and -f to a source. An existing path wins over an image name.
func findSource(arg, file string) (packSource, error) {
	src := packSource{kind: sourceArchive, name: arg}
	switch info, err := os.Stat(arg); {
	case arg == "-", isTaggedFile(arg):
	case err != nil && looksLikeImage(arg):
		src.kind = sourceRegistry
		if _, err := reference.ParseNormalizedNamed(arg); err != nil {
			return src, usererr.Errorf(api.ExitNotFound, "%s is neither a folder nor a valid image name: %w", arg, err).
				Hint("an image name looks like node:22 or ghcr.io/acme/web:1.0")
		}
	case errors.Is(err, fs.ErrNotExist):
		return src, missingPathError(arg)
	case err != nil:
		return src, err
	case info.IsDir():
		return findInFolder(arg, file)
	case isDockerfile(arg):
		src.kind, src.dir = sourceDockerfile, filepath.Dir(arg)
	case formfile.IsArchiveName(arg) || info.Mode()&fs.ModeNamedPipe != 0 || startsAsArchive(arg):
	case isYAML(arg):
		return src, refuseCompose(api.ExitUsage, arg)
	default:
		return src, usererr.Errorf(api.ExitUsage, "%s is not a folder, a Dockerfile or an image file", arg).
			Hint("for a Formfile with another name: {form pack build -f %s}", arg)
	}
	if file != "" {
		return src, usererr.Errorf(api.ExitUsage, "-f applies only to a folder, and %s is not a folder", arg).Hint("omit -f")
	}
	return src, nil
}

// isTaggedFile reports whether arg is PATH:TAG for an OCI layout or an image file. A well-known name
// such as nginx:1.27 always means the registry.
func isTaggedFile(arg string) bool {
	path, tag := image.SplitTag(arg)
	return tag != "" && !formfile.IsOfficialImage(path) && (firstExisting(path, "oci-layout") != "" || startsAsArchive(path))
}

// findInFolder chooses the file that builds a folder.
func findInFolder(dir, file string) (packSource, error) {
	switch {
	case file == "":
	case isDockerfile(file):
		if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
			return packSource{}, usererr.Errorf(api.ExitNotFound, "%s does not exist", file).Hint("the path of -f is relative to the current folder")
		}
		return packSource{sourceDockerfile, file, dir}, nil
	case isYAML(file) && strings.Contains(filepath.Base(file), "compose"):
		return packSource{}, refuseCompose(api.ExitUsage, file)
	default:
		return packSource{sourceFormfile, file, dir}, nil
	}
	// A Formfile that an editor has renamed must cause an error, not a fallback to the Dockerfile.
	src := packSource{sourceFormfile, filepath.Join(dir, "Formfile"), dir}
	if firstExisting(dir, "Formfile") != "" || findMisnamed(src.name) != "" {
		return src, nil
	}
	for _, name := range []string{"Dockerfile", "Containerfile"} {
		if found := findMisnamed(filepath.Join(dir, name)); found != "" {
			if exact := firstExisting(dir, name); exact != "" {
				found = exact
			}
			return packSource{sourceDockerfile, found, dir}, nil
		}
	}
	if firstExisting(dir, "oci-layout") != "" {
		return packSource{kind: sourceArchive, name: dir}, nil
	}
	if found := firstExisting(dir, "compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"); found != "" {
		return src, refuseCompose(api.ExitNotFound, found)
	}
	return src, nil
}

// firstExisting returns the path of the first name that exists in dir, or "".
func firstExisting(dir string, names ...string) string {
	for _, name := range names {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
			return filepath.Join(dir, name)
		}
	}
	return ""
}

func isYAML(name string) bool { return filepath.Ext(name) == ".yaml" || filepath.Ext(name) == ".yml" }

func refuseCompose(code int, file string) error {
	return usererr.Errorf(code, "a pack is built from a Formfile or a Dockerfile, and not from a compose file such as %s", file).
		Hint("to run its services: {form up -f %s}", file)
}

// peekFile returns the first n bytes of a regular file, or nil. The code that later reads the whole
// file reports any error.
func peekFile(name string, n int64) []byte {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		return nil // a pipe can be read only once
	}
	start, err := ReadFileStart(name, n)
	if err != nil {
		return nil
	}
	return start
}

// isDockerfile decides by the file's name, except that a valid Formfile is never a Dockerfile.
func isDockerfile(name string) bool {
	if !formfile.IsDockerfileName(name) {
		return false
	}
	_, err := formfile.Parse(name, peekFile(name, formfile.MaxFileBytes))
	return err != nil
}

// startsAsArchive recognises tar, gzip and zstd.
func startsAsArchive(name string) bool {
	const tarMagicAt = 257
	start := peekFile(name, 512)
	return bytes.HasPrefix(start, []byte("\x1f\x8b")) || bytes.HasPrefix(start, []byte("\x28\xb5\x2f\xfd")) ||
		bytes.HasPrefix(start[min(len(start), tarMagicAt):], []byte("ustar"))
}

// IsImageName reports whether Draft would pull a source from a registry, and read no file of this machine.
func IsImageName(source string) bool {
	src, err := findSource(source, "")
	return err == nil && src.kind == sourceRegistry
}

// looksLikeImage reports whether an argument that is not an existing path names an image. It
// requires a tag, a digest, a registry host or a well-known name: anybody can publish "apps/web",
// and a mistyped folder must not run that image.
func looksLikeImage(arg string) bool {
	first, _, deep := strings.Cut(arg, "/")
	switch {
	case first == "" || first[0] == '.' || first[0] == '~' || strings.HasSuffix(arg, "/") || formfile.IsArchiveName(arg):
		return false
	case strings.ContainsAny(arg, ":@"):
		return true
	case deep:
		return (strings.Contains(first, ".") || first == "localhost") && firstExisting(".", first) == ""
	}
	return formfile.IsOfficialImage(arg)
}

func missingPathError(arg string) error {
	if formfile.IsArchiveName(arg) || formfile.IsDockerfileName(arg) {
		return hintMeanings(usererr.Errorf(api.ExitNotFound, "there is no file %s", arg), arg, nil).Hint("check the path, which is relative to the current folder")
	}
	return hintMeanings(usererr.Errorf(api.ExitNotFound, "there is no folder %s", arg), arg, nil).
		Hint("name a folder that contains a Formfile or a Dockerfile; the default is the current folder")
}

// hintMeanings suggests the path, the pack or the image that an unknown argument may mean.
func hintMeanings(e *usererr.Error, arg string, packs []string) *usererr.Error {
	dir, base := filepath.Split(arg)
	names := slices.Clone(packs)
	if entries, err := os.ReadDir(filepath.Clean(dir)); err == nil {
		for _, entry := range entries {
			names = append(names, entry.Name())
		}
	}
	if near := spell.Nearest(base, names); near != "" && near != base {
		e.Hint("did you mean %s?", dir+near)
	}
	if _, err := reference.ParseNormalizedNamed(arg + ":latest"); err == nil && !formfile.IsArchiveName(arg) {
		e.Hint("if you mean an image in a registry, add its tag: %s:latest", arg)
	}
	return e
}

// normalReference returns the canonical spelling of an image's name.
func normalReference(ref string) string {
	named, err := reference.ParseNormalizedNamed(ref)
	if err != nil {
		return ref
	}
	return reference.FamiliarString(reference.TagNameOnly(named))
}

// defaultName returns the name of the repository, folder or file, or "" if none is usable.
func (src packSource) defaultName(imageName string) (string, error) {
	path := src.name
	switch src.kind {
	case sourceRegistry:
		return repositoryName(src.name), nil
	case sourceDockerfile:
		path = src.dir
	case sourceArchive:
		tagged, _, _ := strings.Cut(imageName, "@")
		path, _ = image.SplitTag(path)
		if name := repositoryName(tagged); name != "" && strings.Contains(tagged, ":") {
			return name, nil
		}
		if path == "-" || strings.HasPrefix(path, "/dev/") {
			return "", nil
		}
		for formfile.IsArchiveName(path) {
			path = strings.TrimSuffix(path, filepath.Ext(path))
		}
	}
	path, err := filepath.Abs(path)
	return formfile.NearestName(filepath.Base(path)), err
}

func repositoryName(ref string) string {
	named, err := reference.ParseNormalizedNamed(ref)
	if err != nil {
		return ""
	}
	return formfile.NearestName(filepath.Base(reference.Path(named)))
}

// findMisnamed finds a file that an editor saved under a variant of the name, such as Formfile.txt
// or formfile.
func findMisnamed(file string) string {
	entries, err := os.ReadDir(filepath.Dir(file))
	if err != nil {
		return ""
	}
	for _, e := range entries {
		name := strings.ToLower(e.Name())
		if want := strings.ToLower(filepath.Base(file)); !e.IsDir() && (name == want || name == want+".txt") {
			return filepath.Join(filepath.Dir(file), e.Name())
		}
	}
	return ""
}

// readFormfileText reads at most one byte more than a Formfile may have.
func readFormfileText(file string) ([]byte, error) {
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		if other := findMisnamed(file); other != "" {
			return nil, usererr.Errorf(api.ExitNotFound, "%s does not exist, but %s does", file, other).
				Hint("some editors add an extension or change the case: mv %s %s", other, file)
		}
		return nil, usererr.Errorf(api.ExitNotFound, "%s does not exist", file).
			Hint("use -f to name another Formfile or a Dockerfile, or write one: see docs/tutorial.md")
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, formfile.MaxFileBytes+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return b, nil
}

// CheckImageName fails unless name, as a Request's Source, means no file or folder of this machine.
func CheckImageName(name string) error {
	if _, err := reference.ParseNormalizedNamed(name); err != nil {
		return usererr.Errorf(api.ExitUsage, "%.200q is not the name of an image in a registry", name).
			Hint("an image name looks like nginx:1.27 or ghcr.io/acme/web:1.0")
	}
	untagged, _ := image.SplitTag(name)
	info, err := os.Lstat(untagged)
	mayBeArchive := err == nil && !info.IsDir() && !formfile.IsOfficialImage(untagged)
	if _, err := os.Lstat(name); err == nil || mayBeArchive || isTaggedFile(name) {
		return usererr.Errorf(api.ExitUsage, "%s is also the name of a file or a folder", name).
			Hint("name the image with its registry, as in docker.io/library/nginx:1.27")
	}
	return nil
}
