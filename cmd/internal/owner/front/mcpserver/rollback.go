package mcpserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

type rollbackInput struct {
	Instance string `json:"instance" jsonschema:"name or ID"`
	Back     int    `json:"back,omitempty" jsonschema:"the number of releases with different files to go back; default 1"`
	Release  int    `json:"release,omitempty" jsonschema:"instead of back: the number of a release from history, which returns with its variables and secrets"`
	waiting
	timeLimit
}

func (s *Server) rollback(ctx context.Context, c *client.Client, in rollbackInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	client.NoteWholeVM(ctx, i)
	if in.Release != 0 {
		return s.returnToRelease(ctx, c, i, in)
	}
	request := rollback.PackRequest{Instance: i, Back: cmp.Or(in.Back, 1), Wait: in.waits()}
	step, err := rollback.PlanToPack(ctx, c, request)
	if err != nil {
		return outcome{}, err
	}
	request.Pack = step.Pack
	r := rollbackRisk(i, step)
	r.command = s.command("disk", "rollback", wholeName(i), strconv.Itoa(step.Back))
	return s.runWithRisk(ctx, c, r, func(ctx context.Context, c *client.Client) (outcome, error) {
		done, err := rollback.ToPack(withoutSettings(ctx), c, request)
		switch {
		case done.Pack == "":
			return outcome{}, err
		case !r.replacesDisks:
			return outcome{result: change{i.Name, i.ID, "gave up the latest release; it keeps its disks, with pack " + done.Pack}}, err
		}
		return outcome{result: change{i.Name, i.ID, "going back to pack " + done.Pack}}, err
	})
}

func (s *Server) returnToRelease(ctx context.Context, c *client.Client, i api.Instance, in rollbackInput) (outcome, error) {
	if in.Back != 0 {
		return outcome{}, usererr.Errorf(api.ExitUsage, "back and release cannot be combined; leave one out")
	}
	request := rollback.ReleaseRequest{Instance: i, Release: in.Release, Wait: in.waits()}
	p, err := rollback.PlanToRelease(ctx, c, request)
	if err != nil {
		return outcome{}, err
	}
	r := risk{
		instance: i, keepsReplicas: i.Desired.Replicas, replacesDisks: p.Disks != rollback.DisksStay, hides: p.LeftVolumes,
		action:  fmt.Sprintf("Roll %s back to release %d", wholeName(i), in.Release),
		details: []string{"Its variables and secrets return to those of that release."},
		command: s.command("rollback", wholeName(i), "--release", strconv.Itoa(in.Release)),
	}
	if p.Disks == rollback.DisksEmpty {
		r.details = slices.Insert(r.details, 0, "It starts with empty disks.")
	}
	return s.runWithRisk(ctx, c, r, func(ctx context.Context, c *client.Client) (outcome, error) {
		done, err := rollback.ToRelease(withoutSettings(ctx), c, request)
		if done == nil {
			return outcome{}, err
		}
		return outcome{result: change{i.Name, i.ID, fmt.Sprintf("going back to release %d, with pack %s", done.Release, done.Pack)}}, err
	})
}

// withoutSettings drops the remarks on a release's differences, which quote the values of variables.
func withoutSettings(ctx context.Context) context.Context {
	return progress.WithObserver(ctx, func(e progress.Event) {
		if e.Kind != edit.KindDifferences {
			progress.Emit(ctx, e)
		}
	})
}

func rollbackRisk(i api.Instance, step rollback.Step) risk {
	r := risk{
		instance: i, keepsReplicas: step.Replicas, replacesDisks: step.Disks != rollback.DisksStay,
		action:  fmt.Sprintf("Roll %s back by %s", wholeName(i), phrase.Count(step.Back, "release")),
		details: []string{"Its volumes, variables and secrets stay as they are now."},
	}
	if r.hides = step.LeftVolumes; len(r.hides) > 0 {
		r.details = []string{"Its variables and secrets stay as they are now."}
	}
	if step.IsFallback {
		r.details = []string{"Its volumes stay, and its variables and secrets return to those of the previous release."}
	}
	switch {
	case step.Disks == rollback.DisksEmpty:
		r.details = slices.Insert(r.details, 0, "It starts with empty disks.")
	case step.Disks == rollback.DisksReturn && step.RanUntil != nil:
		r.details = slices.Insert(r.details, 0, "It gets the disks that it had until "+phrase.Time(step.RanUntil)+".")
	}
	return r
}
