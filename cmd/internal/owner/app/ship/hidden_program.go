package ship

import (
	"archive/tar"
	"context"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// A volume gets the pack's files only once. If it is mounted over the app's code, later releases would be ready and
// still run the first code. No guest notices that, because the volume has no record of the pack that filled it.

// KindHiddenProgram marks the warnings about a volume that hides the app's code.
const KindHiddenProgram progress.Kind = "hidden-program"

var (
	codeExtensions = strings.Fields(".bash .cjs .class .dll .exe .exs .go .jar .java .jl .js .jsx .lua .mjs .php .pl .py .r .rb .ru .sh .ts .tsx .war .wasm")
	// manifests mark a folder as a program, also if the entrypoint names only a tool such as npm.
	manifests = strings.Fields("Gemfile composer.json deno.json go.mod manage.py mix.exs package.json pyproject.toml requirements.txt")
)

// filledVolume is a mount of a volume that starts as a copy of the pack's folder, and gets no later files.
type filledVolume struct {
	path  string
	place storerun.Place
}

// listFilledVolumes omits the local paths of a compose service, whose changes the guest merges.
func listFilledVolumes(cfg rootnode.RunConfig) (all []filledVolume) {
	for _, v := range cfg.Volumes {
		if !slices.Contains(cfg.Data.Hidden, v.Path) {
			all = append(all, filledVolume{v.Path, storerun.Place{Volume: v.Path}})
		}
	}
	for _, v := range cfg.Data.Views {
		all = append(all, filledVolume{v.Path, v.Place})
	}
	return lists.Filter(all, func(v filledVolume) bool {
		return !slices.Contains(cfg.Data.NoCopy, v.path) && !slices.ContainsFunc(cfg.Data.Seeds, func(s storerun.Seed) bool {
			return isWithin(v.place.OnDisk(), s.OnDisk()) || isWithin(s.OnDisk(), v.place.OnDisk())
		})
	})
}

func isWithin(name, folder string) bool {
	return name == folder || strings.HasPrefix(name, strings.TrimSuffix(folder, "/")+"/")
}

// checkHiddenProgram refuses an update whose changes to the program would stay behind a volume, and warns of a new
// volume with which that would happen later.
func (pl *planner) checkHiddenProgram(ctx context.Context) error {
	p, r := pl.plan, pl.request
	if r.swap != nil || r.spec != nil || p.Pack.String() == pl.inUse.Pack {
		return nil
	}
	for _, service := range listServiceNames(p.Root) {
		next := findService(p.Root, service)
		for _, v := range listFilledVolumes(next.Run) {
			if err := pl.checkFilledVolume(ctx, service, next, v); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// listServiceNames returns the services of a shared VM, or else only "".
func listServiceNames(root *rootnode.Root) []string {
	if len(root.Run.Services) == 0 {
		return []string{""}
	}
	return lists.Map(root.Run.Services, func(s rootnode.Service) string { return s.Name })
}

// findService returns one service of a shared VM as a pack. Any other pack stays as it is.
func findService(root *rootnode.Root, name string) *rootnode.Root {
	if s := root.Run.FindService(name); s != nil {
		return root.ServiceAlone(s)
	}
	return root
}

func (pl *planner) checkFilledVolume(ctx context.Context, service string, next *rootnode.Root, v filledVolume) error {
	words := listEntrypointPaths(next.Run)
	if !isWithin(next.Run.Workdir, v.path) && !slices.ContainsFunc(words, func(w string) bool { return isWithin(w, v.path) }) {
		return nil
	}
	name := pl.name
	if service != "" {
		name = storerun.ServiceInstance(next.Run.Project, service)
	}
	pack, present, isKnown := pl.findPackWithVolume(ctx, service, v)
	if !isKnown {
		return nil
	}
	files, err := pl.readFolder(ctx, pl.plan.Pack.String(), next, v.path, present != nil)
	if err != nil {
		pl.c.Logger().Debug("cannot tell whether a volume hides the program", "instance", name, "err", err)
		return nil
	}
	program, isCertain := findProgram(next.Run, files)
	if program == "" {
		return nil
	} else if present == nil {
		progress.Warn(ctx, KindHiddenProgram,
			"the volume at %s of %s covers its code, such as %q; a volume is filled only once, so form will refuse releases that change those files\n"+
				"hint: mount the volume only at the folder with the app's data", v.path, name, program)
		return nil
	}
	before, err := pl.readFolder(ctx, pack, present, v.path, true)
	if err != nil {
		pl.c.Logger().Debug("the present files cannot be read, so all count as changed", "instance", name, "err", err)
	}
	changed := lists.Filter(slices.Sorted(maps.Keys(files)), func(f string) bool {
		return files[f].digest != before[f].digest && (isCertain || isCodeInWorkdir(next.Run, f, files[f]))
	})
	if isCertain {
		changed = append(changed, lists.Filter(slices.Sorted(maps.Keys(before)), func(f string) bool { return files[f] == folderFile{} })...)
	}
	switch {
	case len(changed) == 0 || ctx.Err() != nil:
		return ctx.Err()
	case pl.request.KeepDisk:
		progress.Warn(ctx, KindHiddenProgram, "%s goes on with the code in its volume at %s, and does not see this release's change of %q", name, v.path, changed[0])
		return nil
	}
	return usererr.Errorf(api.ExitFailed,
		"%s would go on running its earlier code, because its volume at %s is filled only once, and hides this release's change of %q; nothing was changed",
		name, v.path, changed[0]).
		Hint("to run the new code with the present data, keep the volume and the WORKDIR, put the code into a folder outside %s, and name it there in the entrypoint",
			v.path).
		Hint("or go on with the code that the volume has: --keep-disk")
}

// findPackWithVolume returns the pack that has the volume already, and its service. An undone release may have filled it
// too. present is nil for a new volume. isKnown is false if a pack cannot be read.
func (pl *planner) findPackWithVolume(ctx context.Context, service string, v filledVolume) (pack string, present *rootnode.Root, isKnown bool) {
	if pl.plan.IsNew() {
		return "", nil, true
	}
	for _, pack := range lists.Unique([]string{pl.inUse.Pack, pl.plan.Before.Pack}) {
		root := pl.c.FindRoot(ctx, pl.store, pack)
		if root == nil {
			return "", nil, false
		}
		if service == "" && len(root.Run.Services) > 0 { // the others have left its VM
			service = strings.TrimPrefix(pl.name, root.Run.Project+"-")
		}
		if had := findService(root, service); len(had.Run.Services) == 0 && slices.Contains(listFilledVolumes(had.Run), v) {
			return pack, had, true
		}
	}
	return "", nil, true
}

// listEntrypointPaths returns each word of the entrypoint as an absolute path.
func listEntrypointPaths(cfg rootnode.RunConfig) (paths []string) {
	folder := path.Join("/", cfg.Workdir)
	words := strings.FieldsFunc(strings.Join(cfg.Entrypoint, " "), func(r rune) bool { return strings.ContainsRune(" \t\n;&|()<>'\"=", r) })
	for n, word := range words {
		if !path.IsAbs(word) {
			word = path.Join(folder, word)
		}
		paths = append(paths, path.Clean(word))
		if n > 0 && words[n-1] == "cd" {
			folder = word
		}
	}
	return paths
}

// findProgram returns a file of the program among those of a volume's folder, or "". Unless it isCertain, the folder
// may be data that has some scripts.
func findProgram(cfg rootnode.RunConfig, files map[string]folderFile) (name string, isCertain bool) {
	for _, name := range listEntrypointPaths(cfg) {
		if f, exists := files[name]; exists && isCode(name, f) {
			return name, true
		}
	}
	for _, manifest := range manifests {
		if name := path.Join("/", cfg.Workdir, manifest); files[name] != (folderFile{}) {
			return name, true
		}
	}
	name, _ = lists.Find(slices.Sorted(maps.Keys(files)), func(name string) bool { return isCodeInWorkdir(cfg, name, files[name]) })
	return name, false
}

func isCode(name string, f folderFile) bool {
	extension := strings.ToLower(path.Ext(name))
	return slices.Contains(codeExtensions, extension) || extension == "" && f.isExecutable
}

// isCodeInWorkdir is false below hidden folders, where a home folder has the settings of tools.
func isCodeInWorkdir(cfg rootnode.RunConfig, name string, f folderFile) bool {
	return f.isInWorkdir && path.Ext(name) != "" && isCode(name, f) && !strings.Contains(strings.TrimPrefix(name, cfg.Workdir), "/.")
}

// folderFile is a file or link of a pack.
type folderFile struct {
	digest                    string // never ""
	isExecutable, isInWorkdir bool   // the latter only if the volume covers the whole WORKDIR
}

// readFolder returns the files that a pack has below a volume's path, without those under other mounts. Only to
// compare them does it read their content, or fetch the pack.
func (pl *planner) readFolder(ctx context.Context, pack string, root *rootnode.Root, folder string, compares bool) (map[string]folderFile, error) {
	files, err := listFolder(pl.store, root, folder, compares)
	if err == nil || !compares {
		return files, err
	}
	if _, _, err := FetchLayers(ctx, pl.c, pl.store, pack); err != nil {
		return nil, err
	}
	return listFolder(pl.store, root, folder, compares)
}

func listFolder(s *store.Store, root *rootnode.Root, folder string, readsContent bool) (map[string]folderFile, error) {
	files, seen, mounts := map[string]folderFile{}, map[string]bool{}, root.Run.MountedPaths()
	for _, layer := range root.Layers { // the topmost first
		image, err := s.Path(layer)
		if err != nil {
			return nil, err
		}
		err = squashfs.Walk(image, func(f *squashfs.File) (err error) {
			name := path.Join("/", f.Name)
			switch {
			case isWithin(folder, name):
				return nil
			case !isWithin(name, folder) || seen[name] || slices.Contains(mounts, name):
				return fs.SkipDir
			case f.Typeflag == tar.TypeDir:
				return nil
			}
			seen[name] = true
			file := folderFile{digest: "unread", isExecutable: f.Mode&0o111 != 0, isInWorkdir: isWithin(root.Run.Workdir, folder) && isWithin(name, root.Run.Workdir)}
			switch {
			case f.Typeflag == tar.TypeSymlink:
				file.digest = guestwire.DigestOfLink(f.Linkname)
			case f.Typeflag != tar.TypeReg:
				return nil
			case readsContent:
				file.digest, err = guestwire.DigestOfContent(f.WriteTo)
			}
			files[name] = file
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}
