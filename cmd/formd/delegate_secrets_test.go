package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestADelegateShipsWithUnchangedSecretsOnly(t *testing.T) {
	r := newDataRig(t)
	secrets := func(variables map[string]string, more ...edit.Secret) []edit.Secret {
		bundle, err := ship.BundleVariables(variables)
		r.must(err)
		return append(bundle, more...)
	}
	variables := map[string]string{"MODE": "live"}
	same := secrets(variables, password)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])}, same...)
	job := r.newMember(r.procs[0])
	r.must(admin.SetDevice(r.ctx, r.c, crdt.Device{Key: stmt.KeyOf(job.key), May: "deploy:db"}))
	job.cfg.ActsFor = stmt.KeyOf(r.key)
	job.dial()

	for what, request := range map[string]ship.Request{
		"another value":  {Name: "db", Secrets: secrets(map[string]string{"MODE": "test"}, password)},
		"no variables":   {Name: "db", Secrets: secrets(nil, password)},
		"a new secret":   {Name: "db", Secrets: secrets(variables, edit.Secret{Name: "token", Value: []byte("x")})},
		"a new instance": {Name: "other", Secrets: same, Settings: ship.Settings{On: hostsOf(r.procs[1])}},
		"other hosts":    {Name: "db", Secrets: same, Settings: ship.Settings{On: hostsOf(r.procs...)}},
	} {
		request.Pack = job.pack
		if _, err := ship.NewPlan(r.ctx, job.c, request); verbs.ExitCode(err) != api.ExitNotAllowed {
			t.Errorf("a plan with %s: %v", what, err)
		} else {
			t.Logf("%s: %v", what, err)
		}
	}

	apply := func(pack ship.Request) *ship.Plan {
		shipped, err := ship.Run(r.ctx, job.c, pack)
		r.must(err)
		r.must(await.Ready(r.ctx, job.c, shipped.ID, await.Release{Pack: shipped.Plan.Pack.String()}))
		return shipped.Plan
	}
	request := ship.Request{Pack: job.packWith("/data", "--second"), Name: "db", Secrets: same}
	if p := apply(request); len(p.Secrets) > 0 || p.After.Restart != p.Before.Restart || p.After.Pack == p.Before.Pack {
		t.Errorf("the release changes %v, and %+v to %+v", p.Secrets, p.Before, p.After)
	}
	r.must(lifecycle.Stop(r.ctx, job.c, job.instance("db")))
	r.waitFor("db", "the stop", func(i api.Instance) bool { return i.Replicas[0].Phase == string(crdt.ClaimStopped) })
	request.Starts = true
	apply(request)
	r.hasRows("db", 5)
}
