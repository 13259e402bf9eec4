package disks

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/store/run"
)

func TestFilesOfAnHeirDoNotPassUnderTheHeaderOfItsSource(t *testing.T) {
	b := newBench(t, run.ConfidentialOn)
	top, err := os.Open(t.TempDir())
	b.Must(err)
	defer top.Close()
	if _, err := unix.Fgetxattr(int(top.Fd()), claimAttribute, nil); errors.Is(err, unix.ENOTSUP) {
		t.Skip("the temporary folder has no extended attributes")
	}
	use := func(d *Disk) error {
		claim, err := d.checkClaim(top)
		if err != nil {
			return err
		}
		return errors.Join(claim(), d.seal())
	}
	b.Must(use(b.format(custody.VolumesDisk)))
	source, err := b.inspect(0, custody.VolumesDisk)
	b.Must(errors.Join(err, use(source)))

	b.Change(func(s *appspec.Spec) { s.Grant = custody.Inherit(s.Grant, b.InstanceKey(), 1, b.InstanceKey(), 0) })
	for range 2 { // as an heir, and then as its own
		heir, err := b.inspect(1, custody.VolumesDisk)
		b.Must(err)
		b.Must(use(heir))
	}
	if err := use(source); !errors.Is(err, custody.ErrForeignDisk) {
		t.Errorf("the source with its heir's files: %v", err)
	}
}
