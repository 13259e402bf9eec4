package checkout

import (
	"context"
	"hash/crc32"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/lists"
)

// Origin tells the folders of two apps apart, and recognises the folder of one app on another machine, in another
// clone, and after a move. Its JSON is stored. It has paths, so only the owner may see it.
type Origin struct {
	Places []Place `json:"places"` // the latest first, and one for each machine
	Git    *Git    `json:"git,omitempty"`
	// Names are the lowest checksums of the paths in the folder's first two levels, of which there are Count.
	Names []uint32 `json:"names,omitempty"`
	Count int      `json:"count,omitempty"`

	allNames []uint32 // sorted; only in a result of ReadOrigin
	top      string   // of the work tree; likewise
}

// Place is where one machine has the folder.
type Place struct {
	Machine string `json:"machine"`
	Dir     string `json:"dir"`  // absolute
	File    string `json:"file"` // the Formfile or Dockerfile, relative to Dir
}

// Git is a folder in a repository.
type Git struct {
	Roots   []string `json:"roots,omitempty"`   // the first commits; a shallow clone knows none
	Remotes []string `json:"remotes,omitempty"` // see shortenRemote
	Tree    string   `json:"tree"`              // the work tree, as the remote of a local clone
	Path    string   `json:"path"`              // of the folder in the work tree
}

// Limits that keep an Origin small, and quick to read.
const (
	maxKept    = 3 // places, roots and remotes
	maxNames   = 24
	maxEntries = 20_000
)

// ReadOrigin describes the folder dir, which file builds. Both are absolute. If the folder has only such files as
// most have, parts stand in for their names.
func ReadOrigin(ctx context.Context, machine, dir, file string, parts ...string) (o Origin, err error) {
	if file, err = filepath.Rel(dir, file); err != nil {
		return o, err
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return o, err
	}
	o.Places, o.allNames = []Place{{machine, dir, file}}, sumNames(dir)
	if len(o.allNames) == 0 {
		o.allNames = slices.Sorted(slices.Values(lists.Map(parts, sumName)))
	}
	o.Names, o.Count = o.allNames[:min(len(o.allNames), maxNames)], len(o.allNames)
	if r := findRepository(ctx, dir); r != nil {
		o.Git, o.top, err = r.describe(ctx)
	}
	return o, err
}

func sumName(name string) uint32 { return crc32.ChecksumIEEE([]byte(name)) }

// sumNames omits what most apps have, or what tools fetch. A folder that cannot be read adds no names.
func sumNames(dir string) (sums []uint32) {
	_ = fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error { // it returns only the function's errors
		base := strings.ToLower(path.Base(name))
		switch {
		case len(sums) == maxEntries:
			return fs.SkipAll
		case err != nil, name == ".":
			return nil
		case e.IsDir() && (strings.Contains(name, "/") || base[0] == '.' || slices.Contains(fetchedFolders, base)):
			return fs.SkipDir
		case !e.IsDir() && base[0] != '.' && !slices.ContainsFunc(commonFiles, func(start string) bool { return strings.HasPrefix(base, start) }):
			sums = append(sums, sumName(name))
		}
		return nil
	})
	slices.Sort(sums)
	return sums
}

var (
	commonFiles    = []string{"dockerfile", "containerfile", "formfile", "compose.", "docker-compose.", "readme", "license"}
	fetchedFolders = []string{"node_modules", "vendor", "venv", "__pycache__", "target", "dist", "build"}
)

func (r *repository) describe(ctx context.Context) (g *Git, top string, err error) {
	if top, err = r.runGit(ctx, "", "rev-parse", "--show-toplevel"); err != nil {
		return nil, "", err
	}
	top = strings.TrimSuffix(top, "\n")
	g = &Git{Tree: shortenRemote(top)}
	if g.Path, err = filepath.Rel(top, r.dir); err != nil {
		return nil, "", err
	}
	remotes, err := r.runGit(ctx, "", "remote", "-v")
	if err != nil {
		return nil, "", err
	}
	for line := range strings.Lines(remotes) {
		_, address, _ := strings.Cut(line, "\t")
		if address, _, isFetched := strings.Cut(address, " (fetch)"); isFetched {
			g.Remotes = append(g.Remotes, shortenRemote(address))
		}
	}
	g.Remotes = joinKept(g.Remotes, nil)
	if r.isShallow {
		return g, top, nil
	}
	roots, err := r.runGit(ctx, "", "rev-list", "--max-parents=0", "--reverse", "HEAD", "--")
	g.Roots = joinKept(lists.Map(strings.Fields(roots), func(id string) string { return id[:min(len(id), 16)] }), nil)
	return g, top, err
}

// shortenRemote returns the last two parts of a repository's path, such as acme/shop. They are the same for SSH and
// HTTPS, for an alias of the host, and for most mirrors. They never have the credentials of a URL.
func shortenRemote(address string) string {
	if _, rest, isURL := strings.Cut(address, "://"); isURL {
		_, address, _ = strings.Cut(rest, "/")
		address, _, _ = strings.Cut(address, "?")
	} else if host, rest, found := strings.Cut(address, ":"); found && !strings.Contains(host, "/") {
		address = rest
	}
	parts := slices.DeleteFunc(strings.Split(strings.ToLower(address), "/"), func(part string) bool {
		return part == "" || part == "." || part == ".git" || part == "_git" // Azure has the last only in HTTPS
	})
	return strings.TrimSuffix(strings.Join(parts[max(0, len(parts)-2):], "/"), ".git")
}

func joinKept(first, rest []string) []string {
	all := lists.Unique(slices.Concat(first, rest))
	return all[:min(len(all), maxKept)]
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) })
}

// PlaceOn returns where a machine had the folder, or the zero value.
func (o Origin) PlaceOn(machine string) Place {
	p, _ := lists.Find(o.Places, func(p Place) bool { return p.Machine == machine })
	return p
}

// Continues reports whether o, from ReadOrigin, is the app of earlier. hasOwnName means that a Formfile names the app,
// so that a folder beside the earlier one may be its next version.
func (o Origin) Continues(earlier Origin, hasOwnName bool) bool {
	here := o.Places[0]
	was := earlier.PlaceOn(here.Machine)
	if now, then := o.Git, earlier.Git; now != nil && then != nil && len(earlier.Places) > 0 {
		isSameRepository := overlap(now.Roots, then.Roots) || overlap(now.Remotes, then.Remotes) ||
			slices.Contains(now.Remotes, then.Tree) || slices.Contains(then.Remotes, now.Tree)
		switch {
		case isSameRepository && now.Path == then.Path:
			return true
		case isSameRepository: // git mv, or another app of the repository
			return !exists(filepath.Join(o.top, then.Path, earlier.Places[0].File)) && o.sharesNames(earlier)
		case len(now.Remotes) > 0 && len(then.Remotes) > 0:
			return false
		case len(now.Roots) > 0 && len(then.Roots) > 0: // unless the owner has begun the history anew
			return was.Dir == here.Dir && o.sharesNames(earlier)
		}
	}
	if was.Dir == here.Dir {
		return true
	}
	isBeside := was.Dir != "" && exists(filepath.Join(was.Dir, was.File))
	return (hasOwnName || !isBeside) && o.sharesNames(earlier)
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// sharesNames estimates whether more than half of the smaller folder's files are in the other one too.
func (o Origin) sharesNames(earlier Origin) bool {
	if o.Count == 0 || len(earlier.Names) == 0 {
		return true
	}
	found := lists.Count(earlier.Names, func(sum uint32) bool {
		_, has := slices.BinarySearch(o.allNames, sum)
		return has
	})
	return 2*found*earlier.Count > len(earlier.Names)*min(o.Count, earlier.Count)
}

// JoinedWith returns o with what only earlier knows of the same app: other machines, and other names of its repository.
func (o Origin) JoinedWith(earlier Origin) Origin {
	o.Places = slices.Concat(o.Places, lists.Filter(earlier.Places, func(p Place) bool { return p.Machine != o.Places[0].Machine }))
	o.Places = o.Places[:min(len(o.Places), maxKept)]
	if o.Git == nil {
		o.Git = earlier.Git
	} else if earlier.Git != nil {
		joined := *o.Git
		joined.Roots, joined.Remotes = joinKept(joined.Roots, earlier.Git.Roots), joinKept(joined.Remotes, earlier.Git.Remotes)
		o.Git = &joined
	}
	return o
}
