package main

import (
	"archive/tar"
	"bytes"
	"io"

	"github.com/formthefog/formation/cmd/form/internal/backup"
	"github.com/formthefog/formation/fogvm"
)

// writeBackup writes nine rows, in a tar stream like that of a guest.
func writeBackup(w io.Writer, _ *fogvm.Manager, manifest backup.Manifest) {
	var b bytes.Buffer
	files := tar.NewWriter(&b)
	must(files.WriteHeader(&tar.Header{Name: "./%2Fdata/", Typeflag: tar.TypeDir, Mode: 0o755}))
	must(files.WriteHeader(&tar.Header{Name: "./%2Fdata/rows", Mode: 0o600, Size: 9}))
	_, err := io.WriteString(files, "rrrrrrrrr")
	must(err)
	must(files.Close())
	_, err = backup.Write(w, owner, manifest, writePack, func(use func(io.Reader) error) error { return use(&b) })
	must(err)
}
