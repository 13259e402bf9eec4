package mcpserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
)

type rollbackInput struct {
	Instance string `json:"instance" jsonschema:"name or ID"`
	Back     int    `json:"back,omitempty" jsonschema:"the number of releases with different files to go back; default 1"`
	waiting
	timeLimit
}

func (s *Server) rollback(ctx context.Context, c *client.Client, in rollbackInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	client.NoteWholeVM(ctx, i)
	request := client.RollbackRequest{Instance: i, Back: cmp.Or(in.Back, 1), Wait: in.Wait}
	step, err := c.PlanRollback(ctx, request)
	if err != nil {
		return outcome{}, err
	}
	request.Pack = step.Pack
	r := rollbackRisk(i, step)
	r.command = s.command("manage", "rollback", wholeName(i), strconv.Itoa(step.Back))
	return s.guard(ctx, c, r, func(ctx context.Context, c *client.Client) (outcome, error) {
		done, err := c.Rollback(ctx, request)
		switch {
		case done.Pack == "":
			return outcome{}, err
		case !r.replacesDisks:
			return outcome{result: change{i.Name, i.ID, "gave up the latest release; it keeps its disks, with pack " + done.Pack}}, err
		}
		return outcome{result: change{i.Name, i.ID, "going back to pack " + done.Pack}}, err
	})
}

func rollbackRisk(i api.Instance, step client.RollbackStep) risk {
	r := risk{
		instance: i, keepsReplicas: step.Replicas, replacesDisks: step.Disks != client.DisksStay,
		action:  fmt.Sprintf("Roll %s back by %s", wholeName(i), phrase.Count(step.Back, "release")),
		details: []string{"Its volumes, variables and secrets stay as they are now."},
	}
	if r.hides = step.LeftVolumes; len(r.hides) > 0 {
		r.details = []string{"Its variables and secrets stay as they are now."}
	}
	if step.IsFallback {
		r.details = []string{"Its volumes stay, and its variables and secrets return to those of the previous release."}
	}
	if step.IsFallback && client.WhyUndone(i) != "" && step.Pack != i.Pack {
		r.replacesDisks = !client.IsUndoneEverywhere(i)
	}
	switch {
	case step.Disks == client.DisksEmpty:
		r.details = slices.Insert(r.details, 0, "It starts with empty disks.")
	case step.RanUntil != nil:
		r.details = slices.Insert(r.details, 0, "It gets the disks that it had until "+phrase.Time(step.RanUntil)+".")
	}
	return r
}
