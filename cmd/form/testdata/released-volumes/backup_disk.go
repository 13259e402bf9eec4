package main

import (
	"bytes"
	"io"

	"github.com/formthefog/formation/cmd/form/internal/backup"
	"github.com/formthefog/formation/fogvm"
)

// writeBackup writes the checkpoint that has nine rows.
func writeBackup(w io.Writer, m *fogvm.Manager, manifest backup.Manifest) {
	var b bytes.Buffer
	must(m.SendCheckpoint(ctx, "web-0", "nine", &b, func(int64) error { return nil }))
	must(backup.Write(w, owner, manifest, writePack, int64(b.Len()), &b))
}
