package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/internal/codes"
)

// loseOnlyHost runs db on one node, saves it, and kills that node. It returns the backup.
func (r *dataRig) loseOnlyHost() []byte {
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])}, password)
	file := r.backUp(false)
	r.procs[1].kill()
	return file
}

func (r *dataRig) leaveLostHost() {
	r.must(ship.Update(r.ctx, r.c, r.instance("db"), ship.Settings{On: hostsOf(r.procs[0]), LeaveNow: true, KeepSSHKeys: true}))
}

// failToFetch changes the host from a machine without the pack, and waits until the new host gives up.
func (r *dataRig) failToFetch() {
	r.cfg.Store = &verbs.Store{Dir: r.t.TempDir()}
	r.dial()
	r.leaveLostHost()
	i := r.waitFor("db", "the fetch to fail", func(i api.Instance) bool { return i.Status == api.StatusFailure && i.HasCode(codes.FetchFailed) })
	if hints := packs.FetchHints(i); !slices.ContainsFunc(hints, func(h advice.Text) bool { return strings.HasSuffix(h.String(), "form ship "+i.Pack+" --name db") }) {
		r.t.Errorf("the hints are %q", hints)
	}
}

func TestAfterALostHostARestoreSendsThePackOfItsBackup(t *testing.T) {
	r := newDataRig(t)
	file := r.loseOnlyHost()
	r.failToFetch()
	done, err := r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	if done.Node != r.procs[0].key {
		t.Errorf("the data is on %s", done.Node)
	}
	r.hasRows("db", 5)
}

func TestAfterALostHostAShipOutlastsTheFailedFetch(t *testing.T) {
	r := newDataRig(t)
	r.loseOnlyHost()
	cache := r.cfg.Store
	r.failToFetch()
	r.cfg.Store = cache
	r.dial()
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db"})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String()}))
}

func TestAfterALostHostAChangeOfHostsSendsThePack(t *testing.T) {
	r := newDataRig(t)
	r.loseOnlyHost()
	r.leaveLostHost()
	r.waitFor("db", "the new host to have the pack", func(i api.Instance) bool {
		return slices.ContainsFunc(i.Replicas, func(c api.Replica) bool { return c.Node == r.procs[0].key && c.Code == codes.AwaitsSecrets })
	})
}
