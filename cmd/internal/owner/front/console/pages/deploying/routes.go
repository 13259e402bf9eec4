// Package deploying serves the console's page that deploys: its sources, plans and their application.
//
// Guarantees: a plan is made without signing a statement, unless the user lets a node build. Applying it
// signs that plan and no other, at most once. No result contains the value of a secret.
//
// Not guaranteed: that a build stays below the console's folder. A Formfile or a compose file there
// can name other files, as it can for form ship and form up.
package deploying

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// server has the state that the routes share.
type server struct {
	machine route.Machine
	held    heldPlans
}

// Routes returns the calls of this page. Planning is an action, because it builds.
func Routes(m route.Machine) []route.Route {
	s := &server{machine: m, held: heldPlans{lifetime: planLifetime}}
	return []route.Route{
		route.Read("deploy.sources", func(ctx context.Context, _ *client.Client, _ route.None) (Sources, error) {
			return findSources(ctx, m.Folder)
		}),
		route.Action("deploy.plan-ship", s.planShip),
		route.Action("deploy.plan-up", s.planUp),
		route.Action("deploy.plan-down", s.planDown),
		route.Action("deploy.apply", s.apply),
		route.Read("deploy.present", route.OnApp(readPresent)),
		route.Read("deploy.last-lines", readLastLines),
	}
}

// ApplyRequest names a plan that the user has seen.
type ApplyRequest struct {
	Plan    string `json:"plan"`
	Confirm string `json:"confirm"` // what the user has typed; see Plan.Confirm
}

func (s *server) apply(ctx context.Context, c *client.Client, r ApplyRequest) (route.None, error) {
	apply, err := s.held.take(r.Plan, r.Confirm)
	if err != nil {
		return route.None{}, err
	}
	progress.Note(ctx, client.KindShip, "applying the plan")
	return route.None{}, markStale(apply(ctx, c))
}

// The limits of readLastLines.
const (
	lastLines    = 20
	maxLineRunes = 500
)

func readLastLines(ctx context.Context, c *client.Client, r route.AppRequest) ([]string, error) {
	ref, err := client.ParseWholeRef(r.App)
	if err != nil {
		return nil, err
	}
	i, ref, err := c.Find(ctx, ref)
	if err != nil {
		return nil, err
	}
	lines := []string{}
	err = logs.Read(ctx, c, i, ref, logs.Request{Tail: lastLines, ByTime: true}, func(l api.LogLine, _ bool) error {
		text := []rune(l.Text)
		lines = append(lines[max(0, len(lines)+1-lastLines):], string(text[:min(len(text), maxLineRunes)]))
		return nil
	})
	return lines, err
}
