package mcpserver

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

func (s *Server) changingTools() []tool {
	mayDeploy := func(r client.Rights) bool { return r.Deploy }
	return []tool{
		newTool(s, "ship", destroys, mayDeploy,
			"Build a folder, or take an image, and run it. An instance of that name is updated; only an owner's key creates one. "+
				"The files that the app has written stay. The person is asked before an ephemeral app's disk is replaced, and for added or removed volumes and fewer copies. It takes no compose file. Nodes undo a release that does not become ready.",
			connected(s, s.ship)),
		newTool(s, "scale", destroys, mayDeploy, "Change the number of replicas. The person is asked before replicas with data are removed.", connected(s, s.scale)),
		newTool(s, "restart", changes, mayDeploy, "Reboot an instance's VMs, or start a stopped instance. Disks and volumes stay.", connected(s, restart)),
		newTool(s, "rollback", destroys, mayDeploy,
			"Return to an earlier release. Disks and volumes stay, unless a later release had replaced the disk; the person is then asked first. "+
				"Variables stay too, unless release is given, which also undoes a change of settings alone.", connected(s, s.rollback)),
		newTool(s, "checkpoint", destroys, func(r client.Rights) bool { return r.Volumes }, "Save an instance's data on its nodes, or restart it with saved data. "+
			"The person is asked before a restore. The tool history lists checkpoints. Only the person deletes one, with form checkpoint rm.",
			connected(s, s.checkpoint)),
		newTool(s, "exec", destroys, func(r client.Rights) bool { return r.Shell },
			"Run a command in one replica, without a shell or a terminal, and return its exit code and "+
				"the end of its output. If the key may, the server first makes a checkpoint, at most every ten minutes. Nothing else undoes what the command deletes.",
			connected(s, s.exec)),
		newTool(s, "delete", destroys, func(r client.Rights) bool { return r.Own },
			"Delete an instance. The person is asked first, and its data is saved in a backup file.",
			connected(s, s.delete)),
	}
}

// change is the result of a tool that changes an instance.
type change struct {
	Name string `json:"name"`
	ID   string `json:"id"`
	Done string `json:"done"`
}

type waiting struct {
	Wait *bool `json:"wait,omitempty" jsonschema:"default true: wait until the instance is ready, and fail if it does not become ready"`
}

func (w waiting) waits() bool { return w.Wait == nil || *w.Wait }

// finishChange does what follows a signed change of the replicas. Its outcome is valid also with an error.
func finishChange(ctx context.Context, c *client.Client, i api.Instance, done string, f await.Finish) (outcome, error) {
	isReady, err := await.FinishChange(ctx, c, i, f)
	if isReady {
		done += ": it is ready"
	}
	return outcome{result: change{i.Name, i.ID, done}}, err
}

// findDeployable refuses an instance that the key may not change, so that the person is not asked in vain.
func findDeployable(ctx context.Context, c *client.Client, text string) (api.Instance, error) {
	i, err := findInstance(ctx, c, text)
	if err != nil {
		return i, err
	}
	return i, ship.CheckMayDeploy(ctx, c, i)
}

type restartInput struct {
	Instance string `json:"instance" jsonschema:"name or ID"`
	waiting
	timeLimit
}

func restart(ctx context.Context, c *client.Client, in restartInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err == nil {
		err = lifecycle.Restart(ctx, c, i)
	}
	if err != nil {
		return outcome{}, err
	}
	return finishChange(ctx, c, i, "restarting", await.Finish{Wait: in.waits(), Starts: true})
}

type scaleInput struct {
	Instance     string `json:"instance" jsonschema:"name or ID"`
	Replicas     int    `json:"replicas" jsonschema:"each replica has its own disk and volumes"`
	SeparateData bool   `json:"separate_data,omitempty" jsonschema:"add replicas although the only one has data; each new one starts empty"`
	waiting
	timeLimit
}

func (s *Server) scale(ctx context.Context, c *client.Client, in scaleInput) (outcome, error) {
	i, err := findDeployable(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	return s.runWithRisk(ctx, c, risk{
		instance: i, keepsReplicas: in.Replicas,
		action:  fmt.Sprintf("Scale %s to %s", wholeName(i), phrase.Count(in.Replicas, "replica")),
		command: s.command("scale", wholeName(i), strconv.Itoa(in.Replicas)),
	}, func(ctx context.Context, c *client.Client) (outcome, error) {
		scale := lifecycle.Scale
		if in.SeparateData {
			scale = lifecycle.ScaleWithSeparateData
		}
		if err := scale(ctx, c, i, in.Replicas); err != nil {
			return outcome{}, err
		}
		return finishChange(ctx, c, i, fmt.Sprintf("scaling to %d", in.Replicas), await.Finish{Wait: in.waits()})
	})
}

const (
	actionCreate  = "create"
	actionRestore = "restore"
)

type checkpointInput struct {
	Instance string `json:"instance" jsonschema:"name or ID; NAME/0 for one replica"`
	Action   string `json:"action"`
	Name     string `json:"name,omitempty" jsonschema:"of the checkpoint: lower-case letters, digits, dots and hyphens; default for create is the time"`
	WithPack bool   `json:"with_pack,omitempty" jsonschema:"for restore: also return to the checkpoint's release; otherwise only its data returns"`
	timeLimit
}

func (s *Server) checkpoint(ctx context.Context, c *client.Client, in checkpointInput) (outcome, error) {
	i, h, err := findReplica(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	client.NoteWholeVM(ctx, i)
	if in.Action == actionRestore {
		return s.restoreCheckpoint(ctx, c, i, h, in)
	}
	replicas, err := checkpoints.VolumeReplicas(c, i, h)
	if err != nil {
		return outcome{}, err
	}
	name := cmp.Or(in.Name, time.Now().Format("2006-01-02-150405"))
	if strings.HasPrefix(name, aiAgentPrefix) { // it would displace those that the server has made
		return outcome{}, usererr.Errorf(api.ExitUsage, "names that start with %s are reserved", aiAgentPrefix).Hint("choose another name")
	}
	if err := checkpoints.Create(ctx, c, i, replicas, name, false); err != nil {
		return outcome{}, err
	}
	return outcome{result: map[string]string{"checkpoint": name}}, nil
}

func (s *Server) restoreCheckpoint(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, in checkpointInput) (outcome, error) {
	replicas, err := checkpoints.RestorableReplicas(c, i, h)
	if err != nil {
		return outcome{}, err
	}
	name, target := in.Name, replicaName(wholeName(i), h)
	scope, words := checkpoints.ScopeUsual, []string{"checkpoint", "restore", target, name}
	if in.WithPack {
		scope, words = checkpoints.ScopeWithPack, append(words, "--with-pack")
	}
	survey, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	if err != nil {
		return outcome{}, err
	}
	saved := checkpointsOf(survey, func(n string) bool { return n == name })
	if len(saved) == 0 || !checkpointName.MatchString(name) || !stmt.IsLabel(wholeName(i)) {
		if err := c.RequireHostsAnswered(ctx, i, survey, "that checkpoint of "+i.Name); err != nil {
			return outcome{}, err
		}
		c.NoteSilentNodes(ctx, survey)
		return outcome{}, usererr.Errorf(api.ExitNotFound, "%s has no checkpoint %q", i.Name, name).Hint("the tool history lists the checkpoints")
	}
	p, err := checkpoints.PlanRestore(ctx, c, i, replicas, name, scope)
	if err != nil {
		return outcome{}, err
	}
	what := "Only its volumes go back, and lose what the app has written there since. Its release and all other files stay as they are."
	if p.ChangesPack {
		what = "It returns to the release of that time. Its disk and volumes lose what the app has written since."
	} else if p.ReplacesDisk {
		what = "Its disk and volumes lose what the app has written since."
	}
	if p.Starts {
		what += " The instance is stopped now, and runs afterwards."
	}
	return outcome{proposal: &proposal{
		question: fmt.Sprintf("Restart %s with the data of checkpoint %s, from %s? %s Its node first saves the present data as another checkpoint.",
			target, name, phrase.Time(saved[0].Since), what),
		command: s.command(words...),
		carryOut: func(ctx context.Context, c *client.Client) (out outcome, err error) {
			if err := requireUnchanged(ctx, c, i); err != nil {
				return out, err
			}
			restored, err := checkpoints.Restore(ctx, c, p)
			if restored {
				out.result = change{i.Name, i.ID, "restored checkpoint " + name}
			}
			for _, words := range p.WaysBack {
				out.wayBack = append(out.wayBack, s.command(words...))
			}
			return out, err
		},
	}}, nil
}

func (s *Server) delete(ctx context.Context, c *client.Client, in instanceInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err == nil {
		err = client.RequireWholeVMs([]api.Instance{i})
	}
	if err != nil {
		return outcome{}, err
	}
	return s.runWithRisk(ctx, c, risk{instance: i, deletes: true, action: "Delete " + wholeName(i), command: s.command("rm", wholeName(i))},
		func(ctx context.Context, c *client.Client) (outcome, error) {
			n, err := lifecycle.Delete(ctx, c, i)
			if n == 0 {
				return outcome{}, err
			}
			return outcome{result: change{i.Name, i.ID, "deleted"}}, err
		})
}

// wholeName returns the name of the instance, also if i is one of its compose services.
func wholeName(i api.Instance) string { return cmp.Or(i.RunsIn, i.Name) }

// replicaName adds the slot that h names, if any.
func replicaName(name string, h client.Ref) string {
	if h.Slot < 0 {
		return name
	}
	return name + "/" + strconv.Itoa(h.Slot)
}

func (s *Server) command(words ...string) string { return s.cfg.AIAgent.command(words...) }
