package ship

import (
	"archive/tar"
	"bytes"
	"context"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/dbfiles"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// A conflict is a file that has the app's data, and that a release changes too. The new guest looks for conflicts before
// it starts the app, and its release then fails. Asking the old guest first spares the app that outage.

// conflictsTimeout bounds the question to one guest.
const conflictsTimeout = time.Minute

// refuseConflicts fails if a guest knows of a conflict. One that cannot be asked leaves the check to its successor.
func (pl *planner) refuseConflicts(ctx context.Context) error {
	if !pl.disk.hasNewFiles || pl.request.KeepDisk {
		return nil
	}
	name, paths := FindConflictsWithPack(ctx, pl.c, pl.store, pl.now, pl.inUse.Pack, pl.plan.Root)
	if len(paths) > 0 {
		return conflictError(name, paths, pl.plan.Root.Run.Project != "")
	}
	return ctx.Err()
}

// FindConflictsWithPack returns the first instance or service whose data would hide files of root, and those paths. inUse
// is the pack that runs. It finds none unless s has the new layers. Neither does it for a commit: only the new guest
// can tell whether that has come from its own disk.
func FindConflictsWithPack(
	ctx context.Context, c *client.Client, s *store.Store, i api.Instance, inUse string, root *rootnode.Root,
) (name string, paths []string) {
	if root.Parent != nil {
		return "", nil
	}
	replicas := ListReplicasWithData(ctx, c, i, i.Replicas)
	if len(replicas) == 0 {
		return "", nil
	}
	ask := func(i api.Instance, next, present *rootnode.Root) []string {
		files, err := listNewFiles(s, next, present)
		if err != nil || len(files) == 0 {
			c.Logger().Debug("no new files are compared with the app's data", "instance", i.Name, "err", err)
			return nil
		}
		_, paths := FindConflicts(ctx, c, i, replicas, files)
		return paths
	}
	present := c.FindRoot(ctx, s, inUse)
	if present == nil {
		return "", nil
	} else if len(root.Run.Services) == 0 {
		return i.Name, ask(i, root, present)
	}
	for n, next := range root.Run.Services {
		if service, had := appinfo.AsService(i, next.Name), present.Run.FindService(next.Name); service.Service != "" && had != nil {
			if paths := ask(service, root.ServiceAlone(&root.Run.Services[n]), present.ServiceAlone(had)); len(paths) > 0 {
				return service.Name, paths
			}
		}
	}
	return "", nil
}

// ListReplicasWithData returns those of some replicas whose guests can be asked, and have data.
func ListReplicasWithData(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica) []api.Replica {
	return lists.Filter(replicas, func(r api.Replica) bool {
		return r.Written != "" && guests.MayBeAsked(r) && guests.AskWritten(ctx, c, i, r) == codes.WrittenData
	})
}

// FindConflicts returns the first of some replicas whose data would hide one of files, and its sorted paths. files has
// the lines of guestwire.WritePackFile.
func FindConflicts(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, files []byte) (slot int, paths []string) {
	for _, r := range replicas {
		ask, cancel := context.WithTimeout(ctx, conflictsTimeout)
		paths, err := guests.FindConflicts(ask, c, i, r, files)
		cancel()
		if err != nil {
			c.Logger().Debug("cannot ask a guest for conflicts", "instance", i.Name, "err", err)
		} else if len(paths) > 0 {
			slices.Sort(paths)
			return r.Slot, paths
		}
	}
	return 0, nil
}

// maxHintedPaths keeps a hint readable.
const maxHintedPaths = 10

func conflictError(name string, paths []string, isCompose bool) error {
	e := usererr.Errorf(api.ExitFailed, "%s: %s; nothing was changed", name, guestwire.DescribeConflicts(paths)).
		Hint("to keep the app's version this time: --keep-disk")
	e.Hint("if COPY has brought such a file by mistake, as a development database, list it in .dockerignore or .formignore")
	e.Hint("if a build step creates it, as the package of a database does, make its folder a VOLUME")
	named := paths[:min(len(paths), maxHintedPaths)]
	switch {
	case slices.ContainsFunc(paths, dbfiles.MarksFolder): // to give up a part of such a database would damage it
	case isCompose:
		e.Hint("to delete the app's version at this and each later release, list %s below ephemeral in x-formation", lists.Join(named, ", ", strconv.Quote))
	default:
		e.Hint("to delete the app's version at this and each later release: %s",
			lists.Join(named, " ", func(p string) string { return "--ephemeral=" + phrase.ShellWord(p) }))
	}
	if isCompose {
		return e
	}
	return e.Hint("to start with an empty disk, and keep the present one for a week: --new-disk")
}

// listNewFiles returns the lines of guestwire.WritePackFile for the files in those layers of next that present lacks.
// It omits the paths that next gives up or mounts over.
func listNewFiles(s *store.Store, next, present *rootnode.Root) ([]byte, error) {
	isNew := func(layer rootnode.Entry) bool { return !slices.ContainsFunc(present.Layers, layer.SameFiles) }
	layers := next.Layers
	for len(layers) > 0 && !isNew(layers[len(layers)-1]) {
		layers = layers[:len(layers)-1]
	}
	var lines bytes.Buffer
	skipped, seen := slices.Concat(next.Run.Ephemeral, next.Run.MountedPaths()), map[string]bool{}
	for _, layer := range layers { // the topmost first
		image, err := s.Path(layer)
		if err != nil {
			return nil, err
		}
		describes := isNew(layer)
		err = squashfs.Walk(image, func(f *squashfs.File) error {
			name := path.Join(storerun.WholeDisk, f.Name)
			switch {
			case seen[name] || slices.Contains(skipped, name):
				return fs.SkipDir
			case f.Typeflag == tar.TypeDir:
				return nil
			}
			seen[name] = true
			if !describes {
				return nil
			}
			return writePackFile(&lines, name, f)
		})
		if err != nil {
			return nil, err
		}
	}
	return lines.Bytes(), nil
}

func writePackFile(lines *bytes.Buffer, name string, f *squashfs.File) (err error) {
	file := guestwire.PackFile{Path: name, Size: f.Size}
	switch f.Typeflag {
	case tar.TypeSymlink:
		file.Digest = guestwire.DigestOfLink(f.Linkname)
	case tar.TypeReg:
		if file.Digest, err = guestwire.DigestOfContent(f.WriteTo); err != nil {
			return err
		}
	default:
		return nil
	}
	return guestwire.WritePackFile(lines, file)
}
