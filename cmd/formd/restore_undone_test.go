package main

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
)

func colour(value string) ship.Settings {
	return ship.Settings{Env: verbs.Edits{Set: map[string]string{"COLOUR": value}}}
}

// shipBroken ships other files, another variable and another password on a new disk, and waits until the previous release
// serves again.
func (r *dataRig) shipBroken() {
	request := ship.Request{Name: "db", NewDisk: true, Settings: colour("blue"), Secrets: []edit.Secret{{Name: password.Name, Value: []byte("wrong")}}}
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		r.must(err)
		other, err := s.Pack(r.ctx, (&client{t: r.t, owner: r.key, store: s}).pack("broken"))
		r.must(err)
		root.Layers, root.Run.Entrypoint = other.Layers, []string{"false"}
		request.Pack, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	shipped, err := ship.Run(r.ctx, r.c, request)
	r.must(err)
	r.waitForCode("db", codes.Undone)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: request.Pack.String(), AnyRelease: true}))
}

func TestNoWayBackRevivesTheSettingsOfAnUndoneRelease(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(colour("red"), password)
	r.edit("db", "saved")
	r.must(r.checkpoint(r.ctx, "one"))
	file := r.backUp(false)
	spec, err := r.c.VerifiedSpec(r.ctx, r.instance("db").ID)
	r.must(err)

	for _, way := range []struct {
		name         string
		afterRelease bool
		goBack       func() error
	}{
		{"a checkpoint", false, func() error { return r.returnTo(r.ctx, "one", checkpoints.ScopeUsual) }},
		{"a backup", false, func() error {
			_, err := r.restore(r.ctx, file, restore.Target{})
			return err
		}},
		{"a rollback by two releases", true, func() error {
			_, err := rollback.ToPack(r.ctx, r.c, rollback.PackRequest{Instance: r.instance("db"), Back: 2, Wait: true})
			return err
		}},
		{"an earlier disk", true, func() error {
			_, err := rollback.RestoreDisk(r.ctx, r.c, rollback.DiskRestoreRequest{Instance: r.instance("db"), Disk: appspec.Incarnation(&spec, spec.Pack), Wait: true})
			return err
		}},
	} {
		if way.afterRelease {
			r.releaseOnNewDisk(way.name)
		}
		r.edit("db", "later")
		r.shipBroken()
		r.must(way.goBack())
		r.runs("db", r.pack, "saved")
		if got, secrets := r.variablesOf("db")["COLOUR"], r.secretsOf("db"); got != "red" || !slices.Equal(secrets, []string{"PASSWORD=tulip-42"}) {
			t.Fatalf("after %s, the app has the colour %s and the secrets %q", way.name, got, secrets)
		}
	}
}
