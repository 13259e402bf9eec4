package main

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/protocol/release"
)

// earlierPacks lists the packs that owners may go back to: those of checkpoints, and those of recorded releases
// while a fifth of the host's disk is free.
func (d *formd) earlierPacks() ([]string, error) {
	packs, err := d.vms.CheckpointPacks()
	var fs unix.Statfs_t
	statErr := unix.Statfs(d.cfg.Data, &fs)
	if fs.Bavail >= (fs.Blocks-fs.Bfree+fs.Bavail)/5 { // also after an error
		packs = append(packs, release.PacksToKeep(d.state.View(), d.id.nodeKey(), time.Now())...)
	}
	return packs, errors.Join(err, statErr)
}
