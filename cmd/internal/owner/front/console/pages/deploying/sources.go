package deploying

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store/formfile"
)

// The limits of the search for sources, which may start in a home folder.
const (
	maxSources = 200
	maxDepth   = 5
	maxEntries = 50_000
)

// Sources is what can be deployed from the console's folder. Its paths are relative to that folder.
type Sources struct {
	Folder   string   `json:"folder"`
	Builds   []Source `json:"builds"`   // Formfiles and Dockerfiles
	Projects []Source `json:"projects"` // compose files
	Images   []string `json:"images"`   // files whose names are those of archives, as "./web.tar"
	Partial  bool     `json:"partial"`  // the search has reached a limit
}

// Source is a file that can be deployed.
type Source struct {
	Path   string `json:"path"`
	Folder string `json:"folder"` // as a command names it: "." or "./web"
	// Files are the values of -f. A build has none if form ship finds the file by itself.
	Files []string `json:"files"`
}

var (
	buildName   = regexp.MustCompile(`^(Formfile|Dockerfile|Containerfile)(\.[\w-]+)?$`)
	composeName = regexp.MustCompile(`^(docker-)?compose(\.[\w-]+)?\.ya?ml$`)
)

// findSources searches the nearest folders first. It follows no symbolic link, and skips hidden folders
// and those of dependencies.
func findSources(ctx context.Context, folder string) (_ Sources, err error) {
	root, err := os.OpenRoot(folder)
	if err != nil {
		return Sources{}, err
	}
	defer func() { err = errors.Join(err, root.Close()) }()
	found, left := Sources{Folder: folder, Builds: []Source{}, Projects: []Source{}, Images: []string{}}, maxEntries
	for queue := []string{"."}; len(queue) > 0 && ctx.Err() == nil; queue = queue[1:] {
		if left <= 0 {
			found.Partial = true
			break
		}
		dir := queue[0]
		entries, err := readEntries(root, dir, left)
		if dir != "." && (errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist)) {
			continue // no build could read it either
		} else if err != nil {
			return Sources{}, err
		}
		left -= len(entries)
		for _, e := range entries {
			switch name := e.Name(); {
			case e.Type().IsRegular():
				found.addFile(dir, name, entries)
			case !e.IsDir(), strings.HasPrefix(name, "."), name == "node_modules", name == "vendor":
			case strings.Count(dir, "/")+1 >= maxDepth:
				found.Partial = true
			default:
				queue = append(queue, path.Join(dir, name))
			}
		}
	}
	return found, ctx.Err()
}

// readEntries returns at most limit entries of a folder, sorted by name.
func readEntries(root *os.Root, dir string, limit int) ([]fs.DirEntry, error) {
	f, err := root.Open(dir)
	if err != nil {
		return nil, err
	}
	entries, err := f.ReadDir(limit)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	return entries, errors.Join(err, f.Close())
}

// addFile adds a file if its name is that of a source. beside are the entries of its folder.
func (s *Sources) addFile(dir, name string, beside []fs.DirEntry) {
	if formfile.IsArchiveName(name) {
		if len(s.Images) == maxSources {
			s.Partial = true
		} else {
			s.Images = append(s.Images, "./"+path.Join(dir, name))
		}
		return
	}
	isBuild := buildName.MatchString(name) && !slices.Contains([]string{".lock", ".dockerignore"}, path.Ext(name))
	if !isBuild && (!composeName.MatchString(name) || strings.Contains(name, ".override.")) {
		return
	}
	if len(s.Builds)+len(s.Projects) == maxSources {
		s.Partial = true
		return
	}
	source := Source{Path: path.Join(dir, name), Folder: strings.TrimSuffix("./"+dir, "/."), Files: []string{path.Join(dir, name)}}
	if isBuild {
		isFormfile := func(e fs.DirEntry) bool { return strings.HasPrefix(strings.ToLower(e.Name()), "formfile") }
		if name == "Formfile" || name == "Dockerfile" && !slices.ContainsFunc(beside, isFormfile) {
			source.Files = []string{}
		}
		s.Builds = append(s.Builds, source)
		return
	}
	override := strings.TrimSuffix(name, path.Ext(name)) + ".override" + path.Ext(name) // form up reads it too, unless -f is given
	if slices.ContainsFunc(beside, func(e fs.DirEntry) bool { return e.Name() == override && e.Type().IsRegular() }) {
		source.Files = append(source.Files, path.Join(dir, override))
	}
	s.Projects = append(s.Projects, source)
}

// chooseSource accepts only a path that the search offers, so a page cannot name any other file.
func chooseSource(offered []Source, chosen string) (Source, error) {
	if at := slices.IndexFunc(offered, func(s Source) bool { return s.Path == chosen }); at >= 0 {
		return offered[at], nil
	}
	return Source{}, notOfferedError(chosen)
}

// chooseImageFile is chooseSource for an image file. It returns an absolute path.
func (s Sources) chooseImageFile(chosen string) (string, error) {
	if !slices.Contains(s.Images, "./"+path.Clean(chosen)) {
		return "", notOfferedError(chosen)
	}
	return filepath.Join(s.Folder, chosen), nil
}

func notOfferedError(chosen string) error {
	return usererr.Errorf(api.ExitNotFound, "%.200q is not among the files that the console has found below its folder", chosen).
		Hint("choose one from the list, or start the console in that file's folder: {form ui}")
}
