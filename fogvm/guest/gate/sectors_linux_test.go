package gate

import (
	"bytes"
	"crypto/aes"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/xts"

	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

// The layout of a disk; see package disks.
const sector, headerArea = 4 << 10, 64 << 10

var superblocks = []int{headerArea + 64<<10, headerArea + 64<<20}

// findSectors returns the offsets of the sectors that contain a text. It uses the instance's key, so that a test
// can hit exactly what a host could only hit by chance.
func (s *site) findSectors(volumes []byte, text string) (offsets []int) {
	s.Helper()
	keys := s.Launch(s.honestLaunch(0).node)
	s.AskOwner(keys)
	header, _, err := keys.OpenHeader(volumes[:custody.SealedHeaderSize], custody.VolumesDisk)
	s.Must(err)
	cipher, err := xts.NewCipher(aes.NewCipher, header.Key[:])
	s.Must(err)
	plain, unused := make([]byte, sector), make([]byte, sector)
	for at := headerArea; at < len(volumes); at += sector {
		if stored := volumes[at : at+sector]; !bytes.Equal(stored, unused) {
			cipher.Decrypt(plain, stored, uint64((at-headerArea)/sector))
			if bytes.Contains(plain, []byte(text)) {
				offsets = append(offsets, at)
			}
		}
	}
	if len(offsets) == 0 {
		s.Fatalf("no sector contains %q", text)
	}
	return offsets
}

// mixSectors returns a copy of disk that has some sectors of other.
func mixSectors(disk, other []byte, offsets []int) []byte {
	mixed := slices.Clone(disk)
	for _, at := range offsets {
		copy(mixed[at:at+sector], other[at:])
	}
	return mixed
}

func TestChangedOrMixedSectorsNeverGiveWrongData(t *testing.T) {
	s := newRareSite(t, serverPack(run.ConfidentialOn))
	volumes := s.path(guestwire.VolumesSerial)
	q, h := s.boot(s.honestLaunch(0))
	h.awaitStatus(guestwire.PhaseReady, "")
	// btrfs keeps a small file in its metadata. The padding gives that file a node which no boot reads.
	h.expect(`cd /data; pad() { mkdir $1; seq 100 | split -l 1 - $1/; }; pad a; echo old-note >note; pad b
		yes large-file | head -c 64K >large; echo kept >other; sync; echo done`, "done")
	old := s.readFile(volumes)
	h.expect(`echo new-note >/data/note; sync; echo done`, "done")
	q.stop(h)
	current := s.readFile(volumes)
	bootWith := func(disk []byte, slot int) (*qemu, *hostSide) {
		s.Must(os.WriteFile(volumes, disk, 0o600))
		s.emptyDisk(guestwire.DiskSerial)
		return s.boot(s.honestLaunch(slot))
	}

	damaged := mixSectors(current, old, s.findSectors(current, "new-note"))
	damaged[s.findSectors(current, "large-file")[0]+100] ^= 1
	q, h = bootWith(damaged, 0)
	h.awaitStatus(guestwire.PhaseReady, "")
	h.expect(`cat /data/large >/dev/null`, "Input/output error")
	h.expect(`cat /data/note`, "Input/output error")
	h.expect(`cat /data/other`, "kept")
	q.kill()

	for _, c := range []struct {
		name   string
		disk   []byte
		slot   int
		phase  guestwire.Phase
		reason string
	}{
		{"old metadata under new superblocks", mixSectors(old, current, superblocks), 0, guestwire.PhaseFailed, "volumes: its file system is damaged"},
		{"old superblocks", mixSectors(current, old, superblocks), 0, guestwire.PhaseStarting, "--accept-disk"},
		{"a blank disk", make([]byte, diskBytes), 0, guestwire.PhaseStarting, "--accept-disk"},
		{"another slot's disk", current, 1, guestwire.PhaseFailed, "volumes: " + custody.ErrForeignDisk.Error()},
	} {
		q, h = bootWith(c.disk, c.slot)
		h.waitUntil("a verdict on "+c.name, func() bool {
			got := h.lastStatus()
			return got.Phase == guestwire.PhaseReady || got.Phase == guestwire.PhaseFailed || got.Why.Code == codes.OlderDisk
		})
		if got := h.lastStatus(); got.Phase != c.phase || !strings.Contains(got.Reason, c.reason) {
			t.Errorf("%s: the status is %+v", c.name, got)
		}
		q.kill()
		if !bytes.Equal(s.readFile(volumes), c.disk) {
			t.Errorf("%s: the guest has written to the disk that it refuses", c.name)
		}
		t.Logf("%s: %s", c.name, h.lastStatus().Reason)
	}
}
