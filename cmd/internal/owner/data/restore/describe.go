package restore

import (
	"context"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
)

// Describe tells what a new instance gets. It says nothing about an instance that exists, which keeps its settings.
func (p *Plan) Describe(ctx context.Context, c *client.Client) {
	if p.Instance.ID != "" {
		return
	}
	switch {
	case p.deleted != nil:
		for _, v := range p.listDeleted() {
			progress.Note(ctx, client.KindRestore, "%s gets the data of replica %d that %s has kept since %s",
				p.Name, v.Slot, c.NodeName(ctx, v.node), phrase.Time(v.Since))
		}
	case p.Source.HasData():
		p.describeSource(ctx)
	}
	progress.Note(ctx, client.KindRestore, "%s is created with %s", p.Name, strings.Join(p.listSettings(), ", "))
	if len(p.HeldFor) > 0 {
		progress.Note(ctx, client.KindRestore, "%s lacks secrets, so its app starts only once you have set them", p.Name)
	}
}

func (p *Plan) listSettings() []string {
	parts := []string{"the pack " + phrase.ShortCID(p.Source.Pack)}
	add := func(count int, noun string) {
		if count > 0 {
			parts = append(parts, phrase.Count(count, noun))
		}
	}
	add(len(p.target.Env.ApplyTo(p.Source.Env)), "variable")
	add(lists.Count(p.secrets, func(s edit.Secret) bool { return !isSitePassword(s) }), "secret")
	if s := p.Source.Settings; s != nil {
		add(len(s.Jobs), "job")
	}
	return parts
}

// DescribeReplacement tells what an instance that exists would get, and what becomes of its present data.
func (p *Plan) DescribeReplacement(ctx context.Context) {
	if p.Source.Name != p.Name && p.renamedTo != p.Name {
		progress.Warn(ctx, client.KindRestore, "this is a backup of %s, and not of %s", p.Source.Name, p.Name)
	}
	p.describeSource(ctx)
	checkpoints.Replacement{
		Name: p.Name, Source: "the backup", ReplacesVolumes: !p.Source.NoVolumes, ReplacesDisk: p.ReplacesDisk, ChangesPack: p.ChangesPack, LeftOut: p.LeftOut,
	}.Describe(ctx)
	if p.IsLost {
		progress.Warn(ctx, client.KindRestore, "no node that answers has the present data of %s/%d, so no checkpoint can undo the restore", p.Name, p.Slot)
	} else if p.Replaces {
		progress.Note(ctx, client.KindRestore, "the present content of %s/%d becomes a new checkpoint", p.Name, p.Slot)
	}
}

func (p *Plan) describeSource(ctx context.Context) {
	progress.Note(ctx, client.KindRestore, "%s gets the data that %s had at %s", p.Name, p.Source.Name, phrase.Time(&p.Source.Made))
}
