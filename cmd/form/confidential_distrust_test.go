package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	settings "github.com/formthefog/formation/store/run"
)

func TestALockedReleaseNeverSharesItsDisk(t *testing.T) {
	h := newTEEHome(t)
	h.daemon.onDisks = func(id string) []api.Disk {
		return append(h.listDisks(id), api.Disk{State: api.DiskInUse, HasData: true})
	}
	id := h.ship()
	for _, pack := range []string{h.putPack(settings.ConfidentialLocked), h.pack} {
		before := h.spec(id).Disk
		h.expect(api.ExitUsage, "ship --keep-disk "+pack, "omit --keep-disk")
		if h.expect(0, "ship "+pack, "set aside"); h.spec(id).Disk == before {
			t.Errorf("pack %s runs on the disk %s too", pack, before)
		}
	}
}
