package mcpserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
)

type shipInput struct {
	Path         string            `json:"path,omitempty" jsonschema:"a folder with a Formfile or a Dockerfile, or an image file, within the server's folder; default ."`
	Image        string            `json:"image,omitempty" jsonschema:"instead of path: an image in a registry, such as nginx:1.27, or the CID of a pack"`
	Name         string            `json:"name,omitempty" jsonschema:"of the instance; default the pack's name"`
	Replicas     int               `json:"replicas,omitempty" jsonschema:"default the Formfile's, else 1; replicas share no files"`
	Env          map[string]string `json:"env,omitempty" jsonschema:"variables to set; the person sets secrets"`
	Memory       string            `json:"memory,omitempty" jsonschema:"such as 1G; default the Formfile's, else 512M"`
	CPUs         int               `json:"cpus,omitempty"`
	Disk         string            `json:"disk,omitempty" jsonschema:"such as 2G; default the Formfile's, else 5G"`
	Expose       []string          `json:"expose,omitempty" jsonschema:"ports that other instances may reach, such as 5432 or 53/udp"`
	Public       []string          `json:"public,omitempty" jsonschema:"ports that anybody on the internet may reach"`
	Volumes      []string          `json:"volumes,omitempty" jsonschema:"folders that no release touches, such as /data or /data:10G"`
	Command      string            `json:"command,omitempty" jsonschema:"replaces the image's CMD or the Formfile's ENTRYPOINT"`
	Entrypoint   string            `json:"entrypoint,omitempty" jsonschema:"replaces the image's ENTRYPOINT; [] removes it"`
	Egress       string            `json:"egress,omitempty" jsonschema:"all that the guest may connect to, such as pypi.org,*.github.com,203.0.113.0/24, or none; an update can only narrow it"`
	Isolated     bool              `json:"isolated,omitempty" jsonschema:"keep the guest from all other instances"`
	Lifetime     string            `json:"lifetime,omitempty" jsonschema:"stop the instance after this time from now, such as 90m; an update can only shorten it"`
	UnsetEnv     []string          `json:"unset_env,omitempty" jsonschema:"variables to remove; an update keeps all others"`
	Reset        bool              `json:"reset,omitempty" jsonschema:"drop the memory, cpus, disk, ports, volumes, command and entrypoint of earlier ships, which an update otherwise keeps; repeat those that should stay"`
	KeepDisk     bool              `json:"keep_disk,omitempty" jsonschema:"if the release changes a file with the app's data, keep the app's version"`
	Ephemeral    []string          `json:"ephemeral,omitempty" jsonschema:"paths whose written files each release gives up, now and later; / for the whole disk"`
	NewDisk      bool              `json:"new_disk,omitempty" jsonschema:"start with an empty disk, and set the present one aside"`
	DropCommits  bool              `json:"drop_commits,omitempty" jsonschema:"let the release lack the changes that form commit has saved"`
	BuildArgs    map[string]string `json:"build_args,omitempty" jsonschema:"values for ARG; an update must repeat those of earlier ships"`
	SeparateData bool              `json:"separate_data,omitempty" jsonschema:"as in scale"`
	DryRun       bool              `json:"dry_run,omitempty" jsonschema:"build and return the plan, but change nothing"`
	waiting
	timeLimit
}

// request returns what the input asks for, and the same as flags of form ship.
func (in shipInput) request() (r ship.Request, flags []string, err error) {
	r.Name, r.Replicas, r.Reset = in.Name, in.Replicas, in.Reset
	var env []string
	for _, k := range slices.Sorted(maps.Keys(in.Env)) {
		env = append(env, k+"="+in.Env[k])
	}
	for _, k := range in.UnsetEnv {
		if !edit.VariableName.MatchString(k) {
			return r, nil, usererr.Errorf(api.ExitUsage, "unset_env: %.80q is not the name of a variable", k)
		}
		env = append(env, k+"-")
	}
	number := func(n int) []string {
		if n == 0 {
			return nil
		}
		return []string{strconv.Itoa(n)}
	}
	for _, f := range []struct {
		name      string
		values    []string
		overrides bool
	}{
		{"name", []string{in.Name}, false}, {"replicas", number(in.Replicas), false}, {"env", env, false},
		{"memory", []string{in.Memory}, true}, {"cpus", number(in.CPUs), true}, {"disk", []string{in.Disk}, true},
		{"expose", in.Expose, true}, {"public", in.Public, true}, {"volume", in.Volumes, true}, {"command", []string{in.Command}, true},
		{"entrypoint", []string{in.Entrypoint}, true},
	} {
		for _, v := range f.values {
			if v == "" {
				continue
			}
			flags = append(flags, "--"+f.name, v)
			if f.overrides {
				if err := r.Overrides.Add(f.name, v); err != nil {
					return r, nil, usererr.Errorf(api.ExitUsage, "%s %q: %w", f.name, v, err)
				}
			}
		}
	}
	limits := map[string]string{"egress": in.Egress, "lifetime": in.Lifetime}
	if in.Isolated {
		limits["isolated"] = "true"
	}
	for _, name := range fence.Names {
		if limits[name] == "" {
			continue
		}
		if err := r.Fence.Set(name, limits[name]); err != nil {
			return r, nil, usererr.Errorf(api.ExitUsage, "%s: %w", name, err)
		}
		flags = append(flags, "--"+name+"="+limits[name])
	}
	for _, path := range in.Ephemeral {
		if err := r.Overrides.Add("ephemeral", path); err != nil {
			return r, nil, usererr.Errorf(api.ExitUsage, "ephemeral %q: %w", path, err)
		}
		flags = append(flags, "--ephemeral="+path)
	}
	for _, arg := range in.buildArgs() {
		flags = append(flags, "--build-arg", arg)
	}
	r.KeepDisk, r.NewDisk, r.DropCommits, r.SeparateData = in.KeepDisk, in.NewDisk, in.DropCommits, in.SeparateData
	switches := map[string]bool{
		"--reset": in.Reset, "--keep-disk": in.KeepDisk, "--new-disk": in.NewDisk, "--drop-commits": in.DropCommits, "--separate-data": in.SeparateData,
	}
	flags = append(flags, lists.Filter(slices.Sorted(maps.Keys(switches)), func(name string) bool { return switches[name] })...)
	if r.Env, err = ship.ParseEdits("env", env); err != nil {
		return r, nil, err
	}
	return r, flags, r.Check()
}

// buildArgs gives each argument a value, because a bare name would read the server's environment.
func (in shipInput) buildArgs() []string {
	return lists.Map(slices.Sorted(maps.Keys(in.BuildArgs)), func(name string) string { return name + "=" + in.BuildArgs[name] })
}

// shipPlan is the result of a dry run.
type shipPlan struct {
	Name            string   `json:"name"`
	Pack            string   `json:"pack"`
	New             bool     `json:"new"`
	Changes         bool     `json:"changes"`
	Replicas        int      `json:"replicas"`
	ReplacesDisk    bool     `json:"replaces_disk"`
	HidesFolders    []string `json:"hides_folders,omitempty"`
	RemovesReplicas int      `json:"removes_replicas,omitempty"`
	RemovesCopies   int      `json:"removes_copies,omitempty"` // of each replica
	OverQuota       []string `json:"over_quota,omitempty"`
}

func (s *Server) ship(ctx context.Context, c *client.Client, in shipInput) (outcome, error) {
	r, flags, err := in.request()
	source := in.Image
	switch {
	case err != nil:
	case in.Image == "":
		source, err = s.findSource(ctx, in.Path)
	case in.Path != "":
		err = usererr.Errorf(api.ExitUsage, "path and image cannot be combined").Hint("omit one of them")
	default:
		err = packer.CheckImageName(in.Image)
	}
	if err == nil {
		err = s.refuseComposeService(ctx, c, r.Name, source)
	}
	if err == nil {
		err = ship.CheckAllowed(ctx, c, r)
	}
	if err != nil {
		return outcome{}, err
	}
	// The plan's note about the disk says how to undo the release, so it must wait until there is one.
	isAboutDisk := func(e progress.Event) bool { return e.Type == progress.TypeNote && e.Kind == client.KindDisk }
	planning := progress.WithObserver(ctx, func(e progress.Event) {
		if !isAboutDisk(e) {
			progress.Emit(ctx, e)
		}
	})
	build := packer.Request{Source: source, Name: r.Name, Overrides: r.Overrides, BuildArgs: in.buildArgs()}
	if err := s.prepareBuild(ctx, c, &r, &build); err != nil {
		return outcome{}, err
	}
	var p *ship.Plan
	err = c.WithStore(ctx, func(packs *store.Store) (err error) {
		if r.Draft, err = tasks.NewPacker(c, packs).Draft(ctx, build); err == nil {
			p, err = ship.NewPlan(planning, c, r)
		}
		return err
	})
	if err != nil {
		return outcome{}, err
	}
	if project := p.Before.Env[appinfo.ProjectVariable]; project != "" && p.Root.Run.Project != project {
		return outcome{}, s.composeServiceError(p.Before.Name, project)
	}
	if !p.After.Fence.IsWithin(p.Before.Fence) { // the guest's own output may have talked the AI agent into that
		return outcome{}, usererr.Errorf(api.ExitNotAllowed, "the ship would widen the fence of %s; nothing was changed", p.Before.Name).
			Hint("the person can run: %s", s.cfg.AIAgent.ownCommand(slices.Concat([]string{"ship", source}, flags)...))
	}
	hides := slices.Concat(p.LeftVolumes, p.CoveredFolders)
	overQuota := ship.WarnPlannedQuota(ctx, c, p)
	removesCopies := max(0, p.Before.WantedCopies()-p.After.WantedCopies())
	if in.DryRun {
		return outcome{result: shipPlan{p.After.Name, p.Pack.String(), p.IsNew(), p.ChangesSpec(), p.After.Replicas, p.ReplacesDisk, hides,
			max(0, p.Before.Replicas-p.After.Replicas), removesCopies, overQuota}}, nil
	}
	apply := func(ctx context.Context, c *client.Client) (outcome, error) {
		out, err := s.applyShip(ctx, c, p, in.waits())
		for _, e := range p.Notices {
			if out.result != nil && !out.isUndone && !out.hasCode(codes.OverQuota) && isAboutDisk(e) {
				progress.Emit(ctx, e)
			}
		}
		return out, err
	}
	if p.IsNew() {
		return apply(ctx, c)
	}
	i, err := c.API().Instance(ctx, p.Before.ID)
	if err != nil {
		return outcome{}, err
	}
	hasPack, err := storeHas(ctx, c, appinfo.ServingPack(i))
	if err != nil {
		return outcome{}, err
	}
	var details []string
	if len(overQuota) > 0 {
		details = append(details, "The release exceeds the quota, so its replicas may not start.")
	}
	if len(flags) > 0 {
		details = append(details, "The agent's flags are "+quoteForPerson(flags...)+".")
	}
	keepsCopies := 0
	if removesCopies > 0 {
		keepsCopies = p.After.WantedCopies()
	}
	return s.runWithRisk(ctx, c, risk{
		instance: i, replacesDisks: p.ReplacesDisk, keepsReplicas: p.After.Replicas, keepsCopies: keepsCopies, hides: hides, givesUp: p.NewEphemeral,
		dropsCommits: in.DropCommits, hasPack: hasPack, details: details,
		action: fmt.Sprintf("Ship %s %s to %s, as pack %s with %s", in.sourceKind(source), quoteForPerson(source), i.Name,
			phrase.ShortCID(p.Pack.String()), phrase.Count(p.After.Replicas, "replica")),
		command: s.cfg.AIAgent.ownCommand(slices.Concat([]string{"ship", source}, flags)...),
	}, apply)
}

// prepareBuild is ship.PrepareBuildOn, and keeps the -f of an earlier ship within the server's folder.
func (s *Server) prepareBuild(ctx context.Context, c *client.Client, r *ship.Request, build *packer.Request) error {
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	members, err := c.API().Members(ctx)
	if err != nil {
		return err
	}
	build.Site.Fenced = slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == owner && m.Fence.Egress != "" })
	if err := ship.PrepareBuildOn(ctx, c, r, build); err != nil || build.File == "" {
		return err
	}
	return s.checkBuildFile(ctx, *build)
}

// refuseComposeService refuses a service's name before the key's rights are checked, because more rights would not
// help. It lets a CID pass: form up may have made that pack, which only the plan can tell.
func (s *Server) refuseComposeService(ctx context.Context, c *client.Client, name, source string) error {
	if _, notCID := cid.Decode(source); notCID == nil || name == "" {
		return nil
	}
	i, _, err := c.Find(ctx, client.Ref{Text: name, Name: name, Slot: -1})
	if project := i.Spec.Env[appinfo.ProjectVariable]; err == nil && i.Name == name && project != "" {
		return s.composeServiceError(name, project)
	} else if client.ExitCode(err) == api.ExitNotFound {
		return nil
	}
	return err
}

func (s *Server) composeServiceError(name, project string) error {
	return usererr.Errorf(api.ExitNotAllowed, "%s is a service of the compose project %s, and a ship would drop its volumes and settings; nothing was changed",
		name, project).
		Hint("change the compose file; in its folder, the person can run: %s", s.command("up", "-d"))
}

func storeHas(ctx context.Context, c *client.Client, pack string) (has bool, err error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return false, fmt.Errorf("pack %.80q: %w", pack, err)
	}
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		if has, err = s.Complete(ctx, id); errors.Is(err, store.ErrNotFound) {
			return nil
		}
		return err
	})
	return has, err
}

func (in shipInput) sourceKind(source string) string {
	if _, notCID := cid.Decode(source); notCID == nil {
		return "the pack"
	} else if in.Image != "" {
		return "the image"
	} else if info, err := os.Stat(source); err == nil && info.IsDir() {
		return "the folder"
	}
	return "the image file"
}

// applyShip never plans again, because another plan may lose data that the person was not asked about.
func (s *Server) applyShip(ctx context.Context, c *client.Client, p *ship.Plan, wait bool) (outcome, error) {
	done, err := ship.ApplyAndServe(ctx, c, p)
	if done.ID == "" {
		return outcome{}, err
	}
	if err == nil {
		err = done.Finish(ctx, c, wait, false)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second) // the wait may have used up the time
	defer cancel()
	i, unread := c.API().Instance(ctx, done.ID)
	if unread != nil {
		return outcome{result: change{p.After.Name, done.ID, "shipped"}}, cmp.Or(err, unread)
	}
	return outcome{result: s.cfg.AIAgent.summarise(i), isUndone: appinfo.IsUndoneEverywhere(i)}, err
}
