package mcpserver

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// Before disks are replaced, the server makes a checkpoint with guardPrefix. It keeps the last
	// guardsKept, because a replica may have only 16 checkpoints.
	guardPrefix = "agent-"
	guardsKept  = 3
	stampLayout = "20060102-150405.000"
)

var (
	checkpointName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,39}$`)
	guardName      = regexp.MustCompile(`^` + guardPrefix + `\d{8}-\d{6}\.\d{3}$`)
)

// risk is what a change would do to the data of an instance.
type risk struct {
	instance      api.Instance
	replacesDisks bool
	keepsReplicas int // the number of replicas afterwards; 0 means as many as before
	deletes       bool
	hides         []string // folders whose present content the app would no longer see
	action        string   // starts the question
	command       string   // does the same with form
}

// protection is how the data of a risk is kept. Its zero value means that no data is at risk.
type protection struct {
	explains   []string // sentences for the person
	checkpoint bool
	backups    []int    // the slots to write to files
	wayBack    []string // commands that work without those files
}

// guard makes a change at once if it discards no data. Otherwise it proposes the change, or refuses it if
// the data could not be brought back.
func (s *Server) guard(ctx context.Context, c *client.Client, r risk, change func(context.Context, *client.Client) (outcome, error)) (outcome, error) {
	i := r.instance
	if !r.deletes && !r.replacesDisks && len(r.hides) == 0 && r.keepsReplicas >= i.Desired.Replicas {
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
	p, err := s.planProtection(r, survey, rights)
	if err != nil {
		return outcome{}, err
	}
	if len(p.explains) == 0 {
		return change(ctx, c)
	}
	return outcome{proposal: &proposal{
		question: r.action + "? " + strings.Join(p.explains, " "), command: s.commandWithBackups(r, p),
		carryOut: func(ctx context.Context, c *client.Client) (outcome, error) {
			restores, err := s.protect(ctx, c, r, p, rights)
			if err != nil {
				return outcome{}, err
			}
			out, err := change(ctx, c)
			if out.result != nil || ctx.Err() != nil { // after a timeout, the change may have been signed
				out.wayBack = slices.Concat(p.wayBack, restores)
			}
			if p.checkpoint && out.result != nil { // a refused change must not cost an earlier one its checkpoint
				if err := dropOldGuards(ctx, c, i); err != nil {
					progress.Warn(ctx, client.KindDisk, "older checkpoints named %s… remain: %v", guardPrefix, err)
				}
			}
			return out, err
		},
	}}, nil
}

// commandWithBackups returns a command line for the person that keeps what the question promises.
func (s *Server) commandWithBackups(r risk, p protection) string {
	var steps []string
	if len(p.backups) > 0 {
		steps = append(steps, phrase.CommandLine("mkdir", "-p", s.cfg.Backups))
	}
	for _, slot := range p.backups {
		steps = append(steps, s.command("backup", fmt.Sprintf("%s/%d", wholeName(r.instance), slot), "-o", s.backupFile(r.instance, slot)))
	}
	return strings.Join(append(steps, r.command), " && ")
}

func (s *Server) backupFile(i api.Instance, slot int) string {
	return filepath.Join(s.cfg.Backups, fmt.Sprintf("%s-%d-%s.backup", wholeName(i), slot, time.Now().UTC().Format(stampLayout)))
}

// planProtection decides how the data survives a change; docs/agents.md has the rules as a table.
func (s *Server) planProtection(r risk, survey client.DiskSurvey, rights client.Rights) (p protection, err error) {
	i, name := r.instance, wholeName(r.instance)
	refuse := func(why string) *usererr.Error {
		return usererr.Errorf(api.ExitNotAllowed, "the data of %s could not be brought back, because %s; nothing was changed", name, why).
			Hint("to do it without that way back, the person can run: %s", r.command)
	}
	if len(survey.Outdated) > 0 {
		return p, refuse("a node with an older formd would delete it at once")
	}
	hasVolumes := i.Spec.Labels[plan.VolumesLabel] == plan.VolumesKept
	var removed []int // slots with data that the change removes
	for _, slot := range slotsWithData(i, survey) {
		if r.deletes || r.keepsReplicas > 0 && slot >= r.keepsReplicas {
			removed = append(removed, slot)
		}
	}
	switch {
	case r.deletes && hasDataElsewhere(i, survey):
		return p, refuse("a replica with data does not run, so it cannot be backed up")
	case (r.deletes || hasVolumes) && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return slices.Contains(removed, r.Slot) && (r.Live == "dead" || slices.Contains(survey.Silent, r.Node))
	}):
		return p, refuse("the node of a replica does not answer").Hint("or start that node, and try again")
	case r.deletes && hasHiddenVolumes(i, survey):
		return p, refuse("its release has no volumes, so a backup would lack those of an earlier one").Hint("or ship it with its volumes again first")
	case r.deletes && len(removed) == 0:
		p.explains = append(p.explains, "No replica has data now. Its settings, its secrets and all disks that are set aside are deleted for good.")
	case r.deletes && !hasVolumes && i.Desired.Replicas > 1:
		return p, refuse("a backup has the disk only of an instance with one replica").Hint("or scale it to 1 replica first")
	case r.deletes:
		p.backups = removed
		what, lost := "data", "Disks that are set aside"
		if i.Desired.Replicas > 1 {
			what, lost = "volumes", "Files outside the volumes"
		}
		p.explains = append(p.explains, fmt.Sprintf("Its %s, pack, settings and secrets are first saved in %s, from where form restore brings them back. "+
			"%s are deleted for good, and so is what the app writes after the backup.", what, s.cfg.Backups, lost))
	case len(removed) > 0:
		scale := []string{"manage", "scale", name, strconv.Itoa(i.Desired.Replicas)}
		p.explains = append(p.explains, "The removed replicas have data. Their nodes keep it for up to seven days, and a replica that returns to its node gets it back.")
		if hasVolumes && !rights.Volumes {
			return p, refuse("this key may not back up the volumes of the replicas that would be removed")
		} else if hasVolumes {
			p.backups, scale = removed, append(scale, "--wait=all") // a restore needs its replica
			p.explains = append(p.explains, fmt.Sprintf("Their volumes are first saved in %s.", s.cfg.Backups))
		}
		p.wayBack = append(p.wayBack, s.command(scale...))
	}
	if r.deletes && len(checkpointsOf(survey, func(string) bool { return true })) > 0 {
		fate := "are deleted for good"
		if hasVolumes {
			fate = "only form restore --deleted brings back, within seven days"
		}
		p.explains = append(p.explains, "No backup has its checkpoints, which "+fate+".")
	}
	if r.replacesDisks && survey.HasData() {
		restore := []string{"manage", "disk", "restore", name}
		if at := slices.IndexFunc(survey.Disks, func(d client.NodeDisk) bool { return d.State == api.DiskInUse }); at >= 0 {
			restore = append(restore, survey.Disks[at].Name)
		}
		p.wayBack = append(p.wayBack, s.command(restore...))
		p.explains = append(p.explains, "This replaces its disks, with all that the app has written outside its volumes. "+
			"The nodes keep the old disks for up to seven days, and form manage disk restore brings them back.")
		p.checkpoint = rights.Volumes && (hasVolumes || i.Desired.Replicas == 1)
	}
	if len(r.hides) > 0 && len(slotsWithData(i, survey)) > 0 {
		p.explains = append(p.explains, "This changes its volumes, so the app no longer sees the data that it has in "+phrase.Count(len(r.hides), "folder")+
			". That data stays on its nodes, and the present release sees it again.")
		if !r.replacesDisks {
			p.wayBack = append(p.wayBack, s.command("ship", i.Pack, "--name", name, "--wait"))
		}
	}
	return p, nil
}

// slotsWithData returns the slots whose disk or volumes may have data, in order.
func slotsWithData(i api.Instance, survey client.DiskSurvey) (slots []int) {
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

// hasHiddenVolumes reports whether a replica's own node has volumes of it that its release does not use.
func hasHiddenVolumes(i api.Instance, survey client.DiskSurvey) bool {
	return slices.ContainsFunc(survey.Disks, func(d client.NodeDisk) bool {
		return d.State == api.DiskVolumesLeft && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == d.Slot && r.Node == d.Node })
	})
}

// hasDataElsewhere reports whether a replica that no node runs has left data behind.
func hasDataElsewhere(i api.Instance, survey client.DiskSurvey) bool {
	return i.Code == codes.AwaitsNode || i.Code == codes.NeedsTakeover || slices.ContainsFunc(survey.Disks, func(d client.NodeDisk) bool {
		return d.Slot < i.Desired.Replicas && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == d.Slot })
	})
}

// protect saves the data before a change that the person has agreed to. It returns the commands that
// restore the backups.
func (s *Server) protect(ctx context.Context, c *client.Client, r risk, p protection, rights client.Rights) (restores []string, err error) {
	i := r.instance
	if err := requireUnchanged(ctx, c, i); err != nil {
		return nil, err
	}
	if r.deletes && len(p.backups) == 0 { // the app may have started while the person was asked
		now, err := c.API().Instance(ctx, i.ID)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(now.Replicas, func(r api.Replica) bool { return r.Ready }) {
			return nil, changedMeanwhile(i)
		}
	}
	for _, slot := range p.backups {
		file, err := s.backUp(ctx, c, i, slot, !rights.Own)
		if err != nil {
			text, _, code := client.Explain(err)
			return nil, usererr.Errorf(code, "nothing was changed, because %s/%d could not be backed up: %s", i.Name, slot, text).
				Hint("to do it without a way back, the person can run: %s", r.command)
		}
		progress.Note(ctx, client.KindBackup, "%s has a backup of %s/%d", file, wholeName(i), slot)
		words := []string{"restore", file}
		if slot > 0 {
			words = append(words, "--name", fmt.Sprintf("%s/%d", wholeName(i), slot))
		}
		restores = append(restores, s.command(words...))
	}
	if p.checkpoint {
		// A broken app must still get its repair, and the person has agreed to what the nodes keep.
		if err := makeGuardCheckpoint(ctx, c, i); err != nil {
			progress.Warn(ctx, client.KindDisk, "the checkpoint before this change failed, so only the old disk has the data: %v", err)
		}
	}
	return restores, requireUnchanged(ctx, c, i)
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
		done, err := c.Backup(ctx, client.BackupRequest{Instance: h, To: w, NoSecrets: noSecrets})
		if err == nil && done.DiskBytes == 0 && i.Desired.Replicas == 1 {
			return usererr.Errorf(api.ExitFailed, "the backup lacks the disk")
		}
		return err
	})
	return file, err
}

func makeGuardCheckpoint(ctx context.Context, c *client.Client, i api.Instance) error {
	replicas, err := c.VolumeReplicas(i, client.Ref{Slot: -1}, true)
	if err != nil {
		return err
	}
	name := guardPrefix + time.Now().UTC().Format(stampLayout)
	if err := c.CreateCheckpoint(ctx, i, replicas, name, false); err != nil {
		return err
	}
	progress.Note(ctx, client.KindDisk, "checkpoint %s has the data from before this change; the last %d such checkpoints are kept", name, guardsKept)
	return nil
}

func dropOldGuards(ctx context.Context, c *client.Client, i api.Instance) error {
	replicas, err := c.VolumeReplicas(i, client.Ref{Slot: -1}, false)
	if err != nil {
		return err
	}
	survey, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	if err != nil {
		return err
	}
	var names []string
	for _, d := range checkpointsOf(survey, guardName.MatchString) {
		names = append(names, d.Name)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	for _, old := range names[:max(0, len(names)-guardsKept)] {
		if err := c.DeleteCheckpoint(ctx, i, replicas, old); err != nil {
			return err
		}
	}
	return nil
}

func checkpointsOf(survey client.DiskSurvey, wanted func(name string) bool) []client.NodeDisk {
	return slices.DeleteFunc(slices.Clone(survey.Disks), func(d client.NodeDisk) bool { return d.State != api.DiskCheckpoint || !wanted(d.Name) })
}

// requireUnchanged fails if the instance is no longer the one that the person was asked about.
func requireUnchanged(ctx context.Context, c *client.Client, i api.Instance) error {
	now, err := c.API().Instance(ctx, i.ID)
	if err == nil && now.Generation != i.Generation {
		return changedMeanwhile(i)
	}
	return err
}

func changedMeanwhile(i api.Instance) error {
	return usererr.Errorf(api.ExitFailed, "%s has changed since the person was asked; nothing was done", i.Name).Hint("call status, and then this tool again")
}
