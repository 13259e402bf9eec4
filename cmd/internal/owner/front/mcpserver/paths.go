package mcpserver

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/formfile"
)

// maxKeyFile is more than any key file of Formation has, in bytes.
const maxKeyFile = 2 << 10

// folder is the part of the file system that an AI agent may ship. Its paths have no symbolic links.
type folder struct {
	root    string
	private []string
}

func openFolder(root string, private []string) (f folder, err error) {
	if root == "" {
		return f, usererr.Errorf(api.ExitNotAllowed, "form mcp was started in the home folder or above it, so it reads no files").
			Hint("the person can add --dir and the project's folder to this server's arguments, in the client's configuration")
	}
	if f.root, err = filepath.EvalSymlinks(root); err != nil {
		return f, err
	}
	for _, path := range private {
		if real, err := filepath.EvalSymlinks(path); err == nil {
			f.private = append(f.private, real)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return f, err
		}
	}
	return f, nil
}

func isWithin(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}

// resolve returns the real path of an existing file or folder, if the AI agent may read it.
func (f folder) resolve(path string) (string, error) {
	outside := usererr.Errorf(api.ExitNotAllowed, "%s is not within %s, or leads out of it", path, f.root).Hint("copy the files into that folder")
	if !filepath.IsAbs(path) {
		path = filepath.Join(f.root, path)
	}
	real, err := filepath.EvalSymlinks(path)
	switch {
	case err != nil && isWithin(path, f.root):
		return "", err
	case err != nil, !isWithin(real, f.root):
		return "", outside
	}
	for _, p := range f.private {
		if isWithin(real, p) || isWithin(p, real) {
			return "", usererr.Errorf(api.ExitNotAllowed, "%s would expose %s, which has keys or private data", real, p).Hint("put the app into a folder of its own")
		}
	}
	return real, nil
}

// source returns the real path of a folder to build, or of an image file. It checks all that a build
// would read there.
func (f folder) source(ctx context.Context, path string) (string, error) {
	real, err := f.resolve(path)
	if err != nil {
		return "", err
	}
	info, err := os.Stat(real)
	switch {
	case err != nil:
		return "", err
	case info.IsDir():
		if err := f.checkTree(ctx, real); err != nil {
			return "", err
		}
		return real, f.checkFrom(ctx, real, filepath.Join(real, "Formfile"))
	case !info.Mode().IsRegular() || !formfile.IsArchiveName(real) || formfile.IsDockerfileName(real):
		return "", usererr.Errorf(api.ExitUsage, "%s is neither a folder nor an image file", path).Hint("name the folder that has the Formfile or the Dockerfile")
	}
	return real, nil
}

// checkTree refuses keys, and the links out of the folder that a build would follow. A build opens the files
// at the top, such as the Formfile, and those of an OCI layout. It copies all other links as links.
func (f folder) checkTree(ctx context.Context, dir string) error {
	_, notLayout := os.Lstat(filepath.Join(dir, "oci-layout"))
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, fs.ErrPermission), errors.Is(err, fs.ErrNotExist):
			return nil // a build cannot read it either
		case err != nil:
			return err
		case d.Type().IsRegular():
			return refuseKey(path)
		case d.Type()&fs.ModeSymlink != 0 && (filepath.Dir(path) == dir || notLayout == nil):
			real, err := f.resolve(path)
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			} else if err != nil {
				return err
			}
			return refuseKey(real)
		}
		return nil
	})
}

// checkFrom checks the file or folder that a Formfile's FROM names.
func (f folder) checkFrom(ctx context.Context, dir, name string) error {
	if info, err := os.Stat(name); err != nil {
		return nil // the build uses a Dockerfile, or reports this
	} else if !info.Mode().IsRegular() {
		return usererr.Errorf(api.ExitUsage, "%s is not a regular file", name)
	}
	text, err := packer.ReadFileStart(name, formfile.MaxFileBytes+1)
	if err != nil {
		return err
	}
	file, err := formfile.Parse(name, text)
	if err != nil || formfile.KindOfFrom(file.From) != formfile.FromPath {
		return nil // the build reports a mistake before it reads FROM
	}
	from := filepath.Join(dir, filepath.FromSlash(file.From))
	untagged, _ := image.SplitTag(from)
	for _, path := range []string{from, untagged} {
		real, err := f.resolve(path)
		if err == nil {
			err = f.checkTree(ctx, real)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// checkBuildFile checks a Formfile or Dockerfile that findSource has not seen.
func (s *Server) checkBuildFile(ctx context.Context, build packer.Request) error {
	f, err := openFolder(s.cfg.Folder, s.cfg.Private)
	if err != nil {
		return err
	}
	real, err := f.resolve(build.File)
	if err != nil {
		return err
	}
	return cmp.Or(refuseKey(real), f.checkFrom(ctx, build.Source, real))
}

// refuseKey fails if a file looks like the key of an owner, a device or a node.
func refuseKey(path string) error {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > maxKeyFile {
		return nil // a build that needs the file reports the error
	}
	text, err := packer.ReadFileStart(path, maxKeyFile)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	} else if err != nil {
		return err
	}
	isKey := keystore.IsEncrypted(text)
	if block, _ := pem.Decode(text); block != nil && bytes.HasPrefix(text, []byte("-----")) {
		key, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil for anything else
		_, isPlain := key.(ed25519.PrivateKey)
		isKey = isKey || isPlain
	}
	if isKey {
		return usererr.Errorf(api.ExitNotAllowed, "%s looks like a private key, so its folder is not shipped", path).
			Hint("ask the person to move the key out of the folder")
	}
	return nil
}

// stampFiles returns a number that changes when somebody edits the files at a path. An error becomes a part of the
// stamp; the ship itself reports it.
func (s *Server) stampFiles(ctx context.Context, path string) uint64 {
	stamp := fnv.New64a()
	f, err := openFolder(s.cfg.Folder, s.cfg.Private)
	if err == nil {
		path, err = f.resolve(path)
	}
	if err == nil {
		err = filepath.Walk(path, func(name string, info fs.FileInfo, err error) error {
			if err == nil && !info.IsDir() {
				fmt.Fprintln(stamp, name, info.Size(), info.Mode(), info.ModTime().UnixNano())
			} else if err == nil && info.Name() == ".git" { // even git status writes there
				return fs.SkipDir
			}
			return ctx.Err()
		})
	}
	fmt.Fprint(stamp, err)
	return stamp.Sum64()
}
