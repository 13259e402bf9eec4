package app

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview/overviewtest"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
)

func call(ctx context.Context, c *client.Client, name, input string) (any, error) {
	all := Routes(route.Machine{})
	return all[slices.IndexFunc(all, func(r route.Route) bool { return r.Name == name })].Serve(ctx, c, route.Call{Input: json.RawMessage(input)})
}

func TestThePageOffersAFixOnlyIfAReleaseMayHelp(t *testing.T) {
	t.Parallel()
	swarm := overviewtest.New(t, 2, 30)
	var on [2][]int
	for app := range swarm.Apps {
		on[swarm.NodeOf(app)] = append(on[swarm.NodeOf(app)], app)
	}
	crashed, queued, stranded := on[0][0], on[1][0], on[1][1]
	swarm.CrashApp(crashed, "it exited with code 1")
	swarm.ChangeApp(stranded, func(s *appspec.Spec) { s.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept} })
	swarm.KillNode(1)
	c := swarm.Dial(swarm.OwnerConfig())
	for app, want := range map[int][3]bool{crashed: {false, false, true}, queued: {true, false, false}, stranded: {true, true, false}} {
		got, err := call(t.Context(), c, "app.status", fmt.Sprintf(`{"app": %q}`, overviewtest.AppName(app)))
		if s, _ := got.(Status); err != nil || [3]bool{s.Down, s.Stranded, s.Fixable} != want {
			t.Errorf("%s: down, stranded and fixable are %v, %v and %v, want %v (%v)", s.Instance.Reason, s.Down, s.Stranded, s.Fixable, want, err)
		}
	}
}

func TestAnInvalidLifetimeIsRefused(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.AddInstance("web")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := call(ctx, n.Dial(), "app.extend", `{"app": "web", "lifetime": "soon"}`); client.ExitCode(err) != api.ExitUsage {
		t.Errorf("got %v", err)
	}
}

func TestTheDialogsOfAnAppGetThePlansOfTheirVerbs(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	p.Hold(p.A, 2*clienttest.FirstEpoch, crdt.MoveResult{})
	p.B.Publish(p.ID, crdt.Claim{CopyOnly: true, Copy: p.StandbyPart(true)})
	generation := p.Instances()[0].Generation
	for _, test := range []struct{ route, input, want string }{
		{"app.plan-delete", `{"app": "web"}`, "form restore --deleted web"},
		{"app.plan-scale", `{"app": "web", "replicas": 3, "separate_data": true}`, "web gets 2 more replicas"},
		{"app.plan-move", `{"app": "web"}`, "web/0 leaves a with all its data"},
	} {
		got, err := call(t.Context(), p.Client, test.route, test.input)
		if plan, _ := got.(planned.Plan); err != nil || !strings.Contains(fmt.Sprint(plan.Notes), test.want) {
			t.Errorf("%s: got %+v, %v; want %q", test.route, got, err, test.want)
		}
	}
	for _, route := range []string{"app.plan-scale", "app.scale"} {
		if _, err := call(t.Context(), p.Client, route, `{"app": "web", "replicas": 3}`); err == nil || !strings.Contains(err.Error(), "web has data") {
			t.Errorf("%s would split the data, and returns %v", route, err)
		}
	}
	if now := p.Instances(); len(now) != 1 || now[0].Generation != generation {
		t.Errorf("a plan has changed the instance: %+v", now)
	}
}
