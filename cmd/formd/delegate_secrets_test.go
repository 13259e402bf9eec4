package main

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	verbs "github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestADelegateShipsWithUnchangedSecretsOnly(t *testing.T) {
	r := newDataRig(t)
	secrets := func(variables map[string]string, more ...verbs.Secret) []verbs.Secret {
		bundle, err := verbs.BundleVariables(variables)
		r.must(err)
		return append(bundle, more...)
	}
	variables := map[string]string{"MODE": "live"}
	same := secrets(variables, password)
	r.shipWithRows(verbs.Settings{On: hostsOf(r.procs[1])}, same...)
	job := r.newMember(r.procs[0])
	r.must(r.c.SetDevice(r.ctx, crdt.Device{Key: stmt.KeyOf(job.key), May: "deploy:db"}))
	job.cfg.ActsFor = stmt.KeyOf(r.key)
	job.dial()

	for what, request := range map[string]verbs.ShipRequest{
		"another value":  {Name: "db", Secrets: secrets(map[string]string{"MODE": "test"}, password)},
		"no variables":   {Name: "db", Secrets: secrets(nil, password)},
		"a new secret":   {Name: "db", Secrets: secrets(variables, verbs.Secret{Name: "token", Value: []byte("x")})},
		"a new instance": {Name: "other", Secrets: same, Settings: verbs.Settings{On: hostsOf(r.procs[1])}},
		"other hosts":    {Name: "db", Secrets: same, Settings: verbs.Settings{On: hostsOf(r.procs...)}},
	} {
		request.Pack = job.pack
		if _, err := job.c.PlanShip(r.ctx, request); verbs.ExitCode(err) != api.ExitNotAllowed {
			t.Errorf("a plan with %s: %v", what, err)
		} else {
			t.Logf("%s: %v", what, err)
		}
	}

	ship := func(pack verbs.ShipRequest) *verbs.ShipPlan {
		shipped, err := job.c.Ship(r.ctx, pack)
		r.must(err)
		r.must(job.c.WaitReady(r.ctx, shipped.ID, verbs.Ready{Pack: shipped.Plan.Pack.String()}))
		return shipped.Plan
	}
	request := verbs.ShipRequest{Pack: job.packWith("/data", "--second"), Name: "db", Secrets: same}
	if p := ship(request); len(p.Secrets) > 0 || p.After.Restart != p.Before.Restart || p.After.Pack == p.Before.Pack {
		t.Errorf("the release changes %v, and %+v to %+v", p.Secrets, p.Before, p.After)
	}
	r.must(job.c.Stop(r.ctx, job.instance("db")))
	r.waitFor("db", "the stop", func(i api.Instance) bool { return i.Replicas[0].Phase == string(crdt.ClaimStopped) })
	ship(request)
	r.hasRows("db", 5)
}
