package gate

import (
	"os"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

func TestFilesOfACloneDoNotPassAsThoseOfItsSource(t *testing.T) {
	s := newRareSite(t, serverPack(run.ConfidentialOn))
	volumes := s.path(guestwire.VolumesSerial)
	use := func(slot int, script, want string) {
		q, h := s.boot(s.honestLaunch(slot))
		h.awaitStatus(guestwire.PhaseReady, "")
		h.expect(script, want)
		q.stop(h)
	}
	use(0, `echo source >/data/file; cat /data/file`, "source")
	header := s.readFile(volumes)[:64<<10]
	s.copyFile(s.path(guestwire.DiskSerial), s.path("source's root"))

	s.Change(func(spec *appspec.Spec) {
		spec.Grant = custody.Inherit(spec.Grant, s.InstanceKey(), 1, s.InstanceKey(), 0)
	})
	use(1, `cat /data/file; echo clone >/data/file`, "source")

	s.copyFile(s.path("source's root"), s.path(guestwire.DiskSerial))
	s.Must(os.WriteFile(volumes, append(header, s.readFile(volumes)[len(header):]...), 0o600))
	q, h := s.boot(s.honestLaunch(0))
	h.awaitStatus(guestwire.PhaseFailed, "volumes: the disk does not belong to this replica")
	q.awaitEnd("guest-shutdown")
}
