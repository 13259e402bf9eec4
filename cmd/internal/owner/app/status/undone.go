package status

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
)

// PreviousFails reports whether a replica has returned to the previous release, and that release does not run either.
func PreviousFails(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Undone != "" && r.Live != "dead" && !r.Ready && (r.Phase == string(crdt.ClaimUnhealthy) || r.Phase == string(crdt.ClaimFailed))
	})
}

// UndoRemedies are the ways on after the nodes have undone a release. They offer to keep the previous release only
// while it serves: it may refuse data that the undone one has migrated.
func UndoRemedies(i api.Instance) []advice.Text {
	if appinfo.IsUndoneForConflict(i) {
		return conflictRemedies(i)
	}
	name, hasData := cmp.Or(i.RunsIn, i.Name), appinfo.HasData(i)
	moreTime := advice.Textf("if the new release only needs more time, as for a migration: {form update %s %s --ready-within 30m}", name, i.Pack)
	if i.Spec.Env[appinfo.ProjectVariable] != "" {
		moreTime = advice.Textf("if the new release only needs more time, as for a migration: {form up -d --ready-within 30m}")
	}
	out := []advice.Text{moreTime}
	// A node makes a checkpoint only before another pack.
	if hasData && appinfo.ServingPack(i) != i.Pack {
		out = append(out, advice.Textf("to return to the previous release and to the data that it left: {form rollback %s --volumes}", name))
	} else if hasData {
		out = append(out, advice.Textf("to see whether a checkpoint has earlier data: {form checkpoint ls %s}", name))
	}
	if slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Undone != "" && r.Ready }) && !PreviousFails(i) {
		out = append(out, KeepPreviousRemedy(i))
	}
	return out
}

// conflictRemedies are the ways on after a new guest has refused to start the app. Only the reason's text names the files.
func conflictRemedies(i api.Instance) []advice.Text {
	if i.Spec.Env[appinfo.ProjectVariable] != "" {
		return []advice.Text{
			advice.Textf("to run the release all the same, and leave the app's files as they are: {form up -d --keep-disk}"),
			advice.Textf("to delete what the app writes there, at this and each later release, list each path below ephemeral in x-formation"),
		}
	}
	name := cmp.Or(i.RunsIn, i.Name)
	return []advice.Text{
		advice.Textf("to run the release all the same, and leave the app's files as they are: {form update %s %s --keep-disk}", name, i.Pack),
		advice.Textf("to delete what the app writes there, at this and each later release, ship again with --ephemeral=PATH for each path"),
		advice.Textf("to start with an empty disk, and keep the present one for a week: {form update %s %s --new-disk}", name, i.Pack),
	}
}
