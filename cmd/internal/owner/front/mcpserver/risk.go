package mcpserver

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// risk is what a change would do to the data of an instance.
type risk struct {
	instance      api.Instance
	replacesDisks bool
	keepsReplicas int // the number of replicas afterwards; 0 means as many as before
	deletes       bool
	hides         []string // folders whose present content the app would no longer see
	givesUp       []string // paths that become ephemeral
	dropsCommits  bool
	blank         []int    // the slots that have no data, as their guests say; runWithRisk sets it
	keepsCopies   int      // the number of copies afterwards, with the holder's, if that is fewer; otherwise 0
	hasPack       bool     // the AI agent's store has the pack that serves now
	action        string   // starts the question
	details       []string // sentences that end it
	command       string   // does the same with form
}

// protection is how the data of a risk is kept. Its zero value means that no data is at risk.
type protection struct {
	explains   []string // sentences for the person
	checkpoint []api.Replica
	backups    []int    // the slots to write to files
	wayBack    []string // commands that work without those files
	scaleBack  []string // the one among them that brings removed replicas back, if any
}

// runWithRisk makes a change at once if it discards no data. Otherwise it proposes the change, or refuses it if
// the data could not be brought back.
func (s *Server) runWithRisk(ctx context.Context, c *client.Client, r risk, change func(context.Context, *client.Client) (outcome, error)) (outcome, error) {
	i := r.instance
	if !r.deletes && !r.replacesDisks && !r.dropsCommits && len(r.hides)+len(r.givesUp) == 0 && r.keepsCopies == 0 && r.keepsReplicas >= i.Desired.Replicas {
		return change(ctx, c)
	}
	if !stmt.IsLabel(wholeName(i)) { // the name goes into the question and into the names of files
		return outcome{}, usererr.Errorf(api.ExitFailed, "the node calls the instance %q, which is not a valid name", wholeName(i))
	}
	rights, err := c.Rights(ctx)
	if err != nil {
		return outcome{}, err
	}
	survey, err := c.SurveyDisks(ctx, i, r.deletes, client.SurveyTimeout)
	if err != nil {
		return outcome{}, err
	}
	r.blank = blankSlots(ctx, c, i, survey)
	p, err := s.planProtection(r, survey, rights)
	if err != nil {
		return outcome{}, err
	}
	if len(p.explains) == 0 {
		return change(ctx, c)
	}
	return outcome{proposal: &proposal{
		question: r.action + "? " + strings.Join(slices.Concat(p.explains, r.details), " "), command: s.commandWithProtection(r, p),
		carryOut: func(ctx context.Context, c *client.Client) (out outcome, err error) {
			restores, checkpoint, err := s.protect(ctx, c, r, p, rights)
			if err != nil {
				return out, err
			}
			isRefused := true
			if err = requireUnchanged(ctx, c, i); err == nil { // saving takes time
				out, err = change(ctx, c)
				// After a timeout or without an answer, the change may have been signed.
				isRefused = out.result == nil && ctx.Err() == nil && !slices.Contains([]int{api.ExitTimeout, api.ExitUnreachable}, client.ExitCode(err))
			}
			if isRefused {
				dropNeedless(ctx, c, i, p.checkpoint, checkpoint)
				return out, err
			}
			out.wayBack = slices.Concat(s.wayBackAfter(out, i, p), restores)
			if checkpoint != "" {
				progress.Note(ctx, client.KindDisk, "checkpoint %s has the data from before this change; the last %d such checkpoints are kept",
					checkpoint, checkpointsKept)
			}
			if checkpoint != "" && out.result != nil {
				pruneSeries(ctx, c, i, p.checkpoint, aiAgentPrefix)
			}
			return out, err
		},
	}}, nil
}

// wayBackAfter returns the commands that undo what is left of a change. Nodes that undo a release bring its
// disks back, but no removed replica.
func (s *Server) wayBackAfter(out outcome, i api.Instance, p protection) []string {
	if out.isUndone {
		return p.scaleBack
	}
	if out.hasCode(codes.Undone) { // some replicas still run the release
		return slices.Concat([]string{s.command("disk", "rollback", wholeName(i))}, p.scaleBack)
	}
	return p.wayBack
}

// hasCode reports whether the result is the status of an instance, with that code.
func (out outcome) hasCode(code codes.Code) bool {
	now, isSummary := out.result.(summary)
	return isSummary && now.Code == code
}

// commandWithProtection returns a command line for the person that keeps what the question promises.
func (s *Server) commandWithProtection(r risk, p protection) string {
	var steps []string
	if len(p.backups) > 0 {
		steps = append(steps, phrase.CommandLine("mkdir", "-p", s.cfg.Backups))
	}
	for _, slot := range p.backups {
		steps = append(steps, s.command("backups", "create", fmt.Sprintf("%s/%d", wholeName(r.instance), slot), "-o", s.backupFile(r.instance, slot)))
	}
	name := "change-" + time.Now().UTC().Format("20060102-150405")
	for _, replica := range p.checkpoint {
		steps = append(steps, s.command("checkpoint", "create", fmt.Sprintf("%s/%d", wholeName(r.instance), replica.Slot), name))
	}
	return strings.Join(append(steps, r.command), " && ")
}

func (s *Server) backupFile(i api.Instance, slot int) string {
	return filepath.Join(s.cfg.Backups, fmt.Sprintf("%s-%d-%s.backup", wholeName(i), slot, time.Now().UTC().Format(stampLayout)))
}

// planProtection decides how the data survives a change; docs/how-to/connect-an-ai-agent.md has the rules as a table.
func (s *Server) planProtection(r risk, survey client.DiskSurvey, rights client.Rights) (p protection, err error) {
	i, name := r.instance, wholeName(r.instance)
	refuse := func(why string) *usererr.Error {
		return usererr.Errorf(api.ExitNotAllowed, "the data of %s could not be brought back, because %s; nothing was changed", name, why).
			Hint("to do it without that way back, the person can run: %s", r.command)
	}
	hasVolumes := i.Spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept
	isRemoved := func(slot int) bool { return r.deletes || r.keepsReplicas > 0 && slot >= r.keepsReplicas }
	removed := lists.Filter(slotsWithData(i, survey), isRemoved)
	if i.Desired.Replicas > 1 && !slices.ContainsFunc(removed, func(slot int) bool { return !slices.Contains(r.blank, slot) }) {
		removed = nil
	}
	switch {
	case r.deletes && hasDataElsewhere(i, survey), hasVolumes && slices.ContainsFunc(removed, func(slot int) bool { return slices.Contains(survey.Idle, slot) }):
		return p, refuse("a replica with data does not run, so it cannot be backed up").Hint("or try again when status shows that it runs, or that it is gone")
	case (r.deletes || hasVolumes) && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return slices.Contains(removed, r.Slot) && (r.Live == "dead" || slices.Contains(survey.Silent, r.Node))
	}):
		return p, refuse("the node of a replica does not answer").Hint("or start that node, and try again")
	case hasHiddenVolumes(i, survey, isRemoved):
		return p, refuse("its release has no volumes, so a backup would lack those of an earlier one").Hint("or ship it with its volumes again first")
	case r.deletes && len(removed) == 0:
		p.explains = append(p.explains, "No replica has data now. Disks that are set aside are deleted for good.")
	case r.deletes:
		p.backups = removed
		p.explains = append(p.explains, fmt.Sprintf("Its data, pack, settings and secrets are first saved in %s, from where %s brings them back. "+
			"For seven days, %s also brings back later writes. Disks that are set aside are deleted for good.",
			s.cfg.Backups, s.command("restore", "--new"), s.command("restore", "--deleted", name)))
	case len(removed) > 0:
		scale := []string{"scale", name, strconv.Itoa(i.Desired.Replicas)}
		if r.keepsReplicas == 1 { // form refuses to add replicas to a single one with data
			scale = append(scale, "--separate-data")
		}
		p.explains = append(p.explains, "Nodes keep the files of the removed replicas for up to seven days, and a replica that returns to its node gets them back.")
		if hasVolumes && !rights.Volumes {
			return p, refuse("this key may not back up the volumes of the replicas that would be removed")
		} else if hasVolumes {
			p.backups, scale = removed, append(scale, "--wait=all") // a restore needs its replica
			p.explains = append(p.explains, fmt.Sprintf("Their data is first saved in %s.", s.cfg.Backups))
		}
		p.scaleBack = []string{s.command(scale...)}
		p.wayBack = append(p.wayBack, p.scaleBack...)
	}
	if r.deletes && len(checkpointsOf(survey, func(string) bool { return true })) > 0 {
		fate := "are deleted for good"
		if appinfo.HasData(i) {
			fate = "only " + s.command("restore", "--deleted", name) + " brings back, within seven days"
		}
		p.explains = append(p.explains, "No backup has its checkpoints, which "+fate+".")
	}
	if r.replacesDisks && survey.HasData() {
		restore := []string{"disk", "restore", name}
		if inUse := slices.DeleteFunc(slices.Clone(survey.Disks), func(d client.NodeDisk) bool { return d.State != api.DiskInUse }); len(inUse) > 0 {
			latest := slices.IndexFunc(inUse, func(d client.NodeDisk) bool { return d.Pack == i.Pack }) // some replicas may have undone it
			restore = append(restore, inUse[max(0, latest)].Name)
		}
		p.wayBack = append(p.wayBack, s.command(restore...))
		p.explains = append(p.explains, "This replaces its disks, with all that the app has written outside its volumes. "+
			"The nodes keep the old disks for up to seven days, and "+s.command("disk", "restore", name)+" brings them back.")
		var sentence string
		p.checkpoint, sentence = planCheckpoint(i, survey, rights)
		p.explains = append(p.explains, sentence)
	}
	if len(r.givesUp) > 0 && !r.replacesDisks && slices.ContainsFunc(i.Replicas, appinfo.MayHaveData) {
		var sentence string
		p.checkpoint, sentence = planCheckpoint(i, survey, rights)
		p.explains = append(p.explains,
			"This release is the first with EPHEMERAL "+quoteForPerson(r.givesUp...)+", so it gives up what the app has written there.", sentence)
	}
	if r.dropsCommits {
		p.explains = append(p.explains, "This release may lack the changes that were committed. The present release still has them.")
		p.wayBack = append(p.wayBack, s.command("rollback", name))
	}
	if r.keepsCopies > 0 && slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return len(p.Copies) >= r.keepsCopies }) {
		if lacksHolder(i, survey) {
			return p, refuse("it would lose copies while the node of a replica does not answer").Hint("or start that node, and try again")
		}
		p.explains = append(p.explains,
			fmt.Sprintf("Standbys delete their copies, so that each replica's data is on only %s. If that data is lost, only a backup brings it back.",
				phrase.Count(r.keepsCopies, "node")))
		p.wayBack = append(p.wayBack, s.command("update", name, "--replicate", fmt.Sprintf("%s,copies=%d", i.Spec.Replicate, i.Protection[0].Wanted+1)))
	}
	if len(r.hides) > 0 && len(slotsWithData(i, survey)) > 0 {
		p.explains = append(p.explains, "This adds or removes the volumes "+quoteForPerson(r.hides...)+". The app no longer sees the data of a removed volume. "+
			"An added one gets the folder's present files, unless an earlier volume of that folder returns and hides them. Hidden data stays on its nodes, and the present release sees it again.")
		if !r.replacesDisks {
			command := s.command
			if r.hasPack { // nodes do not keep it for long
				command = s.cfg.AIAgent.ownCommand
			}
			p.wayBack = append(p.wayBack, command("ship", appinfo.ServingPack(i), "--name", name))
		}
	}
	return p, nil
}

// lacksHolder reports whether the node of a replica with copies is dead, or has not answered a survey.
func lacksHolder(i api.Instance, survey client.DiskSurvey) bool {
	return slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.HolderAbsent || slices.Contains(survey.Silent, p.Holder) })
}

// slotsWithData returns the slots whose disk or volumes may have data, in order.
func slotsWithData(i api.Instance, survey client.DiskSurvey) (slots []int) {
	slots = slices.Clone(survey.Idle)
	for _, d := range survey.Disks {
		if d.State == api.DiskVolumes || d.State == api.DiskInUse && d.HasData {
			slots = append(slots, d.Slot)
		}
	}
	for _, r := range i.Replicas {
		if r.Ready || slices.Contains(survey.Silent, r.Node) {
			slots = append(slots, r.Slot)
		}
	}
	slices.Sort(slots)
	return slices.DeleteFunc(slices.Compact(slots), func(slot int) bool { return slot < 0 || slot >= i.Desired.Replicas })
}

// blankSlots returns the slots that have neither volumes nor data. It asks their guests, because a claim may be behind.
func blankSlots(ctx context.Context, c *client.Client, i api.Instance, survey client.DiskSurvey) (slots []int) {
	for slot := range i.Desired.Replicas {
		mayHaveData := func(r api.Replica) bool {
			return r.Slot == slot && (r.Live == "dead" || slices.Contains(survey.Silent, r.Node) || guests.AskWritten(ctx, c, i, r) == codes.WrittenData)
		}
		if appinfo.HasNoData(i, slot) && !slices.ContainsFunc(i.Replicas, mayHaveData) {
			slots = append(slots, slot)
		}
	}
	return slots
}

// hasHiddenVolumes reports whether a removed replica's own node has volumes of it that its release does not use.
func hasHiddenVolumes(i api.Instance, survey client.DiskSurvey, isRemoved func(slot int) bool) bool {
	return slices.ContainsFunc(survey.Disks, func(d client.NodeDisk) bool {
		isOfReplica := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == d.Slot && r.Node == d.Node })
		return d.State == api.DiskVolumesLeft && isRemoved(d.Slot) && isOfReplica
	})
}

// hasDataElsewhere reports whether a replica that no node runs has left data behind.
func hasDataElsewhere(i api.Instance, survey client.DiskSurvey) bool {
	return i.Code == codes.AwaitsNode || i.Code == codes.NeedsTakeover || slices.ContainsFunc(survey.Disks, func(d client.NodeDisk) bool {
		return d.Slot < i.Desired.Replicas && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == d.Slot })
	})
}

// protect saves the data before a change that the person has agreed to. It returns the commands that
// restore the backups, and the name of the checkpoint, if any.
func (s *Server) protect(ctx context.Context, c *client.Client, r risk, p protection, rights client.Rights) (restores []string, checkpoint string, err error) {
	i := r.instance
	if err := requireUnchanged(ctx, c, i); err != nil {
		return nil, "", err
	}
	if r.deletes && len(p.backups) == 0 { // the app may have started or written while the person was asked
		now, err := c.API().Instance(ctx, i.ID)
		if err != nil {
			return nil, "", err
		}
		blank := blankSlots(ctx, c, now, client.DiskSurvey{})
		if slices.ContainsFunc(now.Replicas, func(r api.Replica) bool { return r.Ready && !slices.Contains(blank, r.Slot) }) {
			return nil, "", changedMeanwhile(i)
		}
	}
	if r.keepsCopies > 0 { // a holder may have died while the person was asked
		survey, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
		if err != nil {
			return nil, "", err
		} else if lacksHolder(i, survey) {
			return nil, "", usererr.Errorf(api.ExitFailed, "the node of a replica of %s no longer answers, so its copies must stay; nothing was done", i.Name).
				Hint("call status, and try again when every replica runs")
		}
	}
	for _, slot := range p.backups {
		file, err := s.backUp(ctx, c, i, slot, !rights.Own)
		if err != nil {
			return nil, "", stoppedBy(err, fmt.Sprintf("%s/%d could not be backed up", i.Name, slot)).
				Hint("to do it without a way back, the person can run: %s", r.command)
		}
		progress.Note(ctx, client.KindBackup, "%s has a backup of %s/%d", file, wholeName(i), slot)
		words := []string{"restore", file}
		if slot > 0 {
			words = append(words, "--name", fmt.Sprintf("%s/%d", wholeName(i), slot))
		}
		if r.deletes { // another instance may take the name
			words = append(words, "--new")
		}
		restores = append(restores, s.command(words...))
	}
	if len(p.checkpoint) > 0 {
		if checkpoint, err = makeCheckpoint(ctx, c, i, p.checkpoint, aiAgentPrefix); err != nil {
			return nil, "", stoppedBy(err, "the checkpoint failed").Hint("to do it without a checkpoint, the person can run: %s", r.command)
		}
	}
	return restores, checkpoint, nil
}

func (s *Server) backUp(ctx context.Context, c *client.Client, i api.Instance, slot int, noSecrets bool) (file string, err error) {
	h, err := client.ParseRef(fmt.Sprintf("%s/%d", i.ID, slot))
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(s.cfg.Backups, 0o700); err != nil {
		return "", err
	}
	file = s.backupFile(i, slot)
	_, err = s.cfg.WriteFile(file, func(w io.Writer) error {
		done, err := backups.Create(ctx, c, backups.Request{Instance: h, To: w, NoSecrets: noSecrets})
		if err == nil && done.DiskBytes == 0 && (i.Desired.Replicas == 1 || slices.ContainsFunc(i.Replicas, appinfo.HasWrittenData)) {
			return usererr.Errorf(api.ExitFailed, "the backup lacks the disk")
		}
		return err
	})
	return file, err
}

// requireUnchanged fails if the instance is no longer the one that the person was asked about.
func requireUnchanged(ctx context.Context, c *client.Client, i api.Instance) error {
	now, err := c.API().Instance(ctx, i.ID)
	if err == nil && (now.Generation != i.Generation || appinfo.ServingPack(now) != appinfo.ServingPack(i)) {
		return changedMeanwhile(i)
	}
	return err
}

func changedMeanwhile(i api.Instance) error {
	return usererr.Errorf(api.ExitFailed, "%s has changed since the person was asked; nothing was done", i.Name).Hint("call status, and then this tool again")
}
