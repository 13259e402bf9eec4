package main_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"testing/fstest"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/data/commit"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// These verbs of the model make a release without a ship, and leave it again.

// migration is a change of an instance's data after which only one pack starts.
type migration struct{ instance, pack string }

func (s *swarm) runApp(vm vmspec.VM) vmhost.FakeRun {
	if m := s.migrated.Load(); m != nil && vm.Guest.Instance == m.instance && vm.Pack != m.pack {
		return vmhost.FakeRunOf([]string{"false"})
	}
	return vmhost.FakeRunOf(vm.Guest.Entrypoint)
}

// rollBackPastMigration requires that the rollback fails, and that the release with the migration serves again.
// The owner then releases a fix, which must build on that release.
func (f *form) rollBackPastMigration() error {
	served, variable := migration{f.instance.ID, f.instance.Pack}, f.instance.Spec.Env["MODE"]
	f.swarm.migrated.Store(&served)
	defer f.swarm.migrated.Store(nil)
	if err := f.rollBack(); err == nil {
		return errors.New("a rollback to a release that does not start has succeeded")
	}
	if err := f.awaitGuests(1, 0); err != nil {
		return err
	}
	if pack := f.swarm.listGuests()[f.instance.ID][0].Pack; pack != served.pack {
		return fmt.Errorf("after the failed rollback, the guest has the pack %s", pack)
	}
	f.swarm.migrated.Store(nil)
	if isProject(f.app) {
		return f.up()
	}
	if err := f.shipFiles(); err != nil {
		return err
	}
	if err := f.readInstance(); err != nil {
		return err
	} else if got := f.instance.Spec.Env["MODE"]; got != variable {
		return fmt.Errorf("the fix has the variable %q, and the release that served had %q", got, variable)
	}
	return f.ship() // replaces the domain that the rollback has added
}

func (s *swarm) archiveEdit() ([]byte, error) {
	var out bytes.Buffer
	archive := tar.NewWriter(&out)
	err := errors.Join(archive.AddFS(fstest.MapFS{"version": {Data: fmt.Append(nil, s.edit.Load()), Mode: 0o644}}), archive.Close())
	return out.Bytes(), err
}

// commitAndDrop requires that the edit runs with the app's rows, and that only the owner's word discards it.
func (f *form) commitAndDrop() error {
	f.swarm.edit.Store(int64(f.n))
	if _, err := commit.Run(f.ctx, f.client, commit.Request{Instance: f.instance, Replica: refOf(f.app)}); err != nil {
		return err
	}
	if err := f.awaitGuests(1, 0); err != nil {
		return err
	}
	if version, err := f.swarm.listGuests()[f.instance.ID][0].readVersion(); err != nil || string(version) != f.value() {
		return errors.Join(fmt.Errorf("after the commit, the guest has the files %q", version), err)
	}
	if err := requireRefusal(f.shipFiles(), "would discard 1 commit"); err != nil {
		return fmt.Errorf("a ship over the commit: %w", err)
	}
	return f.shipProgram("app", ship.Request{DropCommits: true})
}
