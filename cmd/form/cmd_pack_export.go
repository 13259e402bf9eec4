package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/store"
)

type exportOptions struct {
	out      string
	noBase   bool
	forIPFS  bool
	packages bool
}

func newPackExportCommand(a *app) *cobra.Command {
	var o exportOptions
	c := &cobra.Command{
		Use: "export CID|NAME -o FILE.car", Short: "write a pack to a CAR file",
		Long: `Writes a pack and its base as a CAR v1 file whose root is the pack's CID. form pack import reads
the file. "-o -" writes to standard output.

For IPFS, add --ipfs. The file's root is then the pack's IPFS root, which also links to the
signatures, so that IPFS keeps them. The command then prints that CID. With --packages, that
root also links to the packages, and so is another CID.`,
		Args: argsBetween(1, 1, "one CID or NAME"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			return a.runExport(ctx, s, args[0], o)
		}),
	}
	c.Flags().StringVarP(&o.out, "output", "o", "", "the CAR file to write, or - for standard output")
	c.Flags().BoolVar(&o.noBase, "no-base", false, "omit the base; form pack import then needs the base to be present")
	c.Flags().BoolVar(&o.forIPFS, "ipfs", false, "write a file that IPFS can pin with its signatures")
	c.Flags().BoolVar(&o.packages, "packages", false, "add the packages that INSTALL took, so that others can rebuild the pack")
	return c
}

func (a *app) runExport(ctx context.Context, s *store.Store, arg string, o exportOptions) error {
	id, err := a.resolvePack(ctx, s, arg)
	if err != nil {
		return err
	}
	var opts []store.ExportOption
	if o.noBase {
		opts = append(opts, store.WithoutBase())
	}
	if o.packages {
		opts = append(opts, store.WithPackages())
		if root, err := s.Pack(ctx, id); err == nil && root.Source == nil { // Export reports the error
			a.p.Warn("the pack records no packages: it has no Formfile, or was stored without that list")
		}
	}
	answer := exportJSON{CID: id.String()}
	if o.forIPFS {
		opts = append(opts, store.ForIPFS())
		root, err := s.IPFSRoot(id, opts...)
		if err != nil {
			return packer.ExplainMissingPackages(err)
		}
		answer.IPFSRoot = root.String()
	}
	export := func(w io.Writer) error { return packer.ExplainMissingPackages(s.Export(ctx, id, w, opts...)) }
	if o.out == "" {
		return usererr.Errorf(api.ExitUsage, "form pack export needs an output file").Hint("{form pack export %s -o %s.car}", arg, arg)
	}
	if o.out == "-" {
		if cli.IsTerminal(a.stdout) {
			return usererr.Errorf(api.ExitUsage, "a CAR file is binary and cannot be written to a terminal").Hint("redirect standard output, or name a file with -o")
		}
		return export(a.stdout)
	}
	task := a.p.Start("exporting")
	defer task.Done()
	size, err := writeAtomically(o.out, export)
	if err != nil {
		return err
	}
	task.Done()
	a.p.Note("%s: %s", o.out, phrase.Bytes(uint64(size)))
	return a.p.PrintLine(answer, cmp.Or(answer.IPFSRoot, answer.CID))
}

type exportJSON struct {
	CID      string `json:"cid"`
	IPFSRoot string `json:"ipfs_root,omitempty"`
}

// writeAtomically writes a file that appears under its name only when it is complete. It follows a
// symbolic link, and writes directly to a device or a pipe.
func writeAtomically(path string, f func(io.Writer) error) (size int64, err error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return writeInto(path, f)
	}
	if at, err := filepath.EvalSymlinks(path); err == nil {
		path = at
	}
	t, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return 0, err
	}
	named := false
	defer func() {
		if !named {
			err = errors.Join(err, os.Remove(t.Name()))
		}
	}()
	err = f(t)
	if err == nil {
		err = t.Chmod(0o644)
	}
	if err == nil {
		err = t.Sync()
	}
	info, serr := t.Stat()
	if err = errors.Join(err, serr, t.Close()); err != nil {
		return 0, err
	}
	if err := os.Rename(t.Name(), path); err != nil {
		return 0, err
	}
	named = true
	// Some shared file systems cannot sync a folder, and a write-only folder cannot be opened.
	if err := whole.SyncDir(filepath.Dir(path)); err != nil && !errors.Is(err, syscall.EINVAL) && !errors.Is(err, os.ErrPermission) {
		return 0, err
	}
	return info.Size(), nil
}

func writeInto(path string, f func(io.Writer) error) (size int64, err error) {
	t, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return 0, err
	}
	var n countingWriter
	err = f(io.MultiWriter(t, &n))
	return int64(n), errors.Join(err, t.Close())
}

type countingWriter int64

func (n *countingWriter) Write(p []byte) (int, error) {
	*n += countingWriter(len(p))
	return len(p), nil
}
