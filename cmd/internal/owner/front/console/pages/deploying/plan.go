package deploying

import (
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/lists"
)

// Plan is what a deployment would change. Its warnings are among the events of the planning.
type Plan struct {
	// NeedsBuilder means that there is no plan yet, because a node would have to build.
	NeedsBuilder bool   `json:"needs_builder"`
	ID           string `json:"id"`
	Name         string `json:"name"`    // of the app or the project
	Confirm      string `json:"confirm"` // what the user must type; "" unless data is lost
	Apps         []App  `json:"apps"`
}

// App is what a plan does to one instance or service.
type App struct {
	Name     string           `json:"name"`
	Action   deploy.Action    `json:"action"`
	Losses   []string         `json:"losses,omitempty"` // in sentences
	Settings []Setting        `json:"settings,omitempty"`
	Readers  []readers.Reader `json:"readers,omitempty"`
	URLs     []string         `json:"urls,omitempty"` // unless another instance competes for them
}

func (s *server) hold(name string, apps []App, apply applier) Plan {
	p := Plan{Name: name, Apps: apps}
	if slices.ContainsFunc(apps, func(a App) bool { return len(a.Losses) > 0 }) {
		p.Confirm = name
	}
	p.ID = s.held.add(p.Confirm, apply)
	return p
}

// describeChange describes a service without its settings.
func describeChange(c deploy.Change, losesData bool) App {
	app := App{Name: c.Name, Action: c.Done}
	if losesData {
		app.Losses = []string{c.Name + " is deleted with its data and its secrets. Nodes keep the data for seven days."}
	} else if c.Done == deploy.Deleted {
		app.Losses = []string{c.Name + " is deleted with its secrets."}
	}
	return app
}

func describeShip(ctx context.Context, c *client.Client, p *ship.Plan, action deploy.Action) (app App, err error) {
	before := release{Spec: variables.Reveal(c, p.Serving)}
	if !p.IsNew() {
		if err := before.readRoot(ctx, c); err != nil {
			progress.Warn(ctx, client.KindSettings, "the present pack of %s cannot be read, so the plan lacks some of the present settings: %v", p.After.Name, err)
		}
	}
	after := release{variables.Reveal(c, p.After), p.Root}
	app = App{Name: p.After.Name, Action: action, Losses: listLosses(p)}
	app.Settings = append(compareSettings(before, after, hostNamer(ctx, c)), describeSecrets(p.Secrets)...)
	if app.Readers, err = ship.PlannedReaders(ctx, c, p); err != nil {
		return app, err
	}
	app.URLs, err = predictURLs(ctx, c, p.After)
	return app, err
}

func listLosses(p *ship.Plan) (losses []string) {
	before, after := p.Before, p.After
	add := func(format string, args ...any) { losses = append(losses, fmt.Sprintf(format, args...)) }
	if p.ReplacesDisk && before.Labels[nodelabel.Volumes] == nodelabel.VolumesKept {
		add("The disk of %s is replaced. Its volumes stay, but it loses the files that it wrote elsewhere. Nodes keep the old disk for seven days.", after.Name)
	} else if p.ReplacesDisk {
		add("The disk of %s is replaced, so it loses all files that it wrote. Nodes keep the old disk for seven days.", after.Name)
	}
	if gone := before.Replicas - after.Replicas; gone > 0 {
		add("%s loses %s, and the data that only they have.", after.Name, phrase.Count(gone, "replica"))
	}
	if p.Root.Run.Project != "" {
		return losses // form up moves the data of a volume whose path changes, and has findings for the others
	}
	for _, path := range p.LeftVolumes {
		add("%s can no longer see the data in its volume %s.", after.Name, path)
	}
	for _, path := range p.CoveredFolders {
		add("If %s was a volume before, its data of that time hides what %s has written there since.", path, after.Name)
	}
	return losses
}

func predictURLs(ctx context.Context, c *client.Client, spec appspec.Spec) (urls []string, err error) {
	if len(reach.IngressPorts(&spec)) == 0 {
		return nil, nil
	}
	if spec.Owner, err = c.Owner(); err != nil {
		return nil, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	records := lists.Map(nodes, func(n api.Node) crdt.Node { return crdt.Node{Key: n.Key, Labels: n.Labels, Addrs: n.Addrs} })
	zone := self.Network.Settings().Full().Zone
	for _, u := range siteurls.OfSpecs(func() []appspec.Spec { return []appspec.Spec{spec} }, records, zone)[spec.ID] {
		urls = append(urls, u.URL)
	}
	if len(urls) == 0 {
		progress.Warn(ctx, client.KindShip, "%s will have no public URL, because no ingress node serves it\n"+
			"hint: start formd with --ingress on a node that the internet can reach", spec.Name)
	}
	return urls, nil
}
