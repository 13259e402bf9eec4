package publish

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/build/credential"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// publishedDir has one file for each network and owner, with a CID on each line.
func publishedDir(s *client.Store) string { return filepath.Join(s.Dir, "published") }

func notePublished(s *client.Store, network stmt.NetworkID, owner stmt.Key, slots []crdt.Publication) error {
	var text []byte
	for _, p := range slots {
		if p.Pack != "" {
			text = append(text, p.Pack+"\n"...)
		}
	}
	if err := os.MkdirAll(publishedDir(s), 0o700); err != nil {
		return err
	}
	return whole.Write(filepath.Join(publishedDir(s), network.Short()+"-"+owner.String()+".txt"), text, 0o600)
}

// ListLocal returns the CIDs of the packs that were published when a Client with this Store last
// published, withdrew or listed any. It needs no swarm.
func ListLocal(s *client.Store) (map[string]bool, error) {
	files, err := os.ReadDir(publishedDir(s))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the published packs: %w", err)
	}
	out := map[string]bool{}
	for _, f := range files {
		if filepath.Ext(f.Name()) != ".txt" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(publishedDir(s), f.Name()))
		if err != nil {
			return nil, fmt.Errorf("list the published packs: %w", err)
		}
		for pack := range strings.FieldsSeq(string(text)) {
			out[pack] = true
		}
	}
	return out, nil
}

// Limits of the search for credentials in a pack's layers.
const (
	maxSearchedFiles = 1 << 20
	maxShownFiles    = 8
)

// warnPublicCredentials warns about credentials in a pack's settings, and in the names of its files. A
// file that a later layer deletes counts too.
func warnPublicCredentials(ctx context.Context, s *store.Store, root *rootnode.Root) error {
	packer.WarnCredentials(ctx, root)
	var found []string
	seen := 0
	for _, layer := range root.Layers {
		image, err := s.Path(layer)
		if err != nil {
			return err
		}
		err = squashfs.List(image, func(h *tar.Header) error {
			name := path.Join("/", h.Name)
			if h.Typeflag == tar.TypeReg && credential.IsName(name) && !credential.IsInLibrary(name) {
				found = append(found, name)
			}
			if seen++; seen > maxSearchedFiles {
				return errors.New("the pack has too many files")
			}
			return ctx.Err()
		})
		if ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			progress.Warn(ctx, packer.KindCredentials, "cannot look for credentials in layer %s: %v", layer.Root, err)
		}
	}
	slices.Sort(found)
	if found = slices.Compact(found); len(found) > 0 {
		progress.Warn(ctx, packer.KindCredentials, "these files look like credentials, and anybody can read a published pack: %s\n"+
			"hint: to leave them out, list them in .formignore or .dockerignore, and build again",
			strings.Join(found[:min(len(found), maxShownFiles)], ", "))
	}
	return nil
}

// refuseDeletedFiles fails if a pack would reveal files that its author believes gone.
func refuseDeletedFiles(ctx context.Context, s *store.Store, root *rootnode.Root) error {
	names, err := packer.ListDeletedFiles(ctx, s, root)
	if err != nil || len(names) == 0 {
		return err
	}
	shown := strings.Join(lists.Map(names[:min(len(names), maxShownFiles)], strconv.Quote), ", ")
	if more := len(names) - maxShownFiles; more > 0 {
		shown += fmt.Sprintf(" and %d more", more)
	}
	return usererr.Errorf(api.ExitUsage, "the pack still contains files that a later step has deleted or replaced: %s; nothing was published", shown).
		Hint("delete them in the step that creates them, or use --build-secret").Hint("to publish them too, add --with-history")
}
