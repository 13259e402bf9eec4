package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
)

type upOptions struct {
	deploy.UpRequest
	project        compose.Options
	pull           string
	sitePasswords  []string
	detach, dryRun bool
}

func newUpCommand(a *app) *cobra.Command {
	var o upOptions
	c := &cobra.Command{
		Use: "up [SERVICE...]", Short: "run the services of a compose file on the swarm",
		Long: `Runs each service of compose.yaml as the instance PROJECT-SERVICE. form first checks and builds
all services. They then start in the order of depends_on, and find each other by name. A second
form up replaces only the services that have changed.

Once the services are ready, form shows their output and forwards their ports to 127.0.0.1.
Ctrl-C ends that, but the services keep running until form down.

Variables are sent as secrets. Mounted files from this machine are copied into the pack. A
writable mount lives in a volume: form up brings in local changes, and keeps what the service wrote.
--dry-run lists every difference from Docker, and refuses what form up would refuse.

Files and variables that this machine lacks stay as they are deployed. form up removes a file only if
this checkout once had it, or if git shows it as deleted.`,
		Example: "  form up --dry-run\n  form up\n  form up -d --public web\n  form up -f compose.yaml -f compose.prod.yaml -p shop",
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.NoWait && cmd.Flags().Changed("wait") {
				return usererr.Errorf(api.ExitUsage, "--wait and --no-wait contradict each other").Hint("{form up -d --no-wait}")
			}
			o.project.Services, o.Only = args, args
			return a.runUp(cmd.Context(), o)
		},
	}
	f := c.Flags()
	addProjectFlags(f, &o.project)
	f.BoolVarP(&o.detach, "detach", "d", false, "return when the services are ready")
	f.BoolVar(&o.detach, "wait", false, "the same as --detach")
	f.BoolVar(&o.NoWait, "no-wait", false, "do not wait until the services are ready, except as depends_on requires")
	f.BoolVar(&o.project.Build, "build", false, "fail if a Dockerfile is missing; changed sources are always built")
	f.StringVar(&o.pull, "pull", "policy", "when to pull images: always, missing, never, or policy (as the file says)")
	f.BoolVar(&o.NoCache, "no-cache", false, "run every build step again")
	addPlatformFlag(f, &o.Platform)
	f.BoolVar(&o.Recreate, "force-recreate", false, "restart the named services, or all, even if they are unchanged")
	f.BoolVar(&o.KeepDisk, "keep-disk", false,
		"if an image changes a file in which its service has stored data, or code that a volume hides, keep the service's version instead of refusing")
	addDropCommitsFlag(f, &o.DropCommits)
	addSeparateDataFlag(f, &o.SeparateData)
	f.BoolVar(&o.NoRollback, "no-rollback", false, "keep an update that does not become ready, for debugging, instead of returning to the previous one")
	f.DurationVar(&o.ReadyWithin, "ready-within", 0,
		"undo an update that is not ready after this time (default: 3m, or more if its last start or its health check needs it)")
	(*replicateFlag)(&o.Replicate).addFlag(f, "; skips ephemeral services without volumes or copies")
	(*hostsFlag)(&o.On).addFlag(f, " (default: as before, or the kit's)")
	addConfidentialFlag(f, &o.Confidential,
		"hide all services from their hosts; the `MODE` locked, as in --confidential=locked, shuts their owner out too (default: as before)")
	addGrantFlags(f, &o.Grant)
	f.BoolVar(&o.RemoveOrphans, "remove-orphans", false, "take down services that are no longer in the file; their data stays")
	f.StringArrayVar(&o.project.Public, "public", nil, "make this service's first port public through ingress nodes, until --private (repeatable)")
	f.StringArrayVar(&o.project.Private, "private", nil, "end an earlier --public of this `SERVICE` (repeatable)")
	f.StringArrayVar(&o.project.Unset, "unset", nil, "drop the stored value of a `VARIABLE` that is not set here (repeatable)")
	f.StringArrayVar(&o.project.Prune, "prune", nil, "remove the files that other checkouts have shipped below this local `PATH`, and that it lacks (repeatable)")
	f.StringArrayVar(&o.sitePasswords, "site-password", nil,
		"`SERVICE=FILE` with a password that the visitors of that service need from its first start (repeatable)")
	f.BoolVar(&o.dryRun, "dry-run", false,
		"build and check as usual, and show the services and all findings, but change no instance; without a swarm, check only the files")
	return c
}

func addProjectFlags(f *pflag.FlagSet, o *compose.Options) {
	f.StringArrayVarP(&o.Files, "file", "f", nil, "compose file, or - for standard input; later ones override (repeatable)")
	f.StringVarP(&o.Name, "project-name", "p", "", "name of the project (default: the file's, else its folder's)")
	f.StringArrayVar(&o.Profiles, "profile", nil, "profile to enable (repeatable)")
	f.StringArrayVar(&o.EnvFiles, "env-file", nil, "values for the file's ${VARIABLES}, in place of .env (repeatable)")
}

func (a *app) runUp(ctx context.Context, o upOptions) (err error) {
	if !slices.Contains([]image.PullMode{image.PullAlways, image.PullMissing, image.PullNever, "policy"}, image.PullMode(o.pull)) {
		return usererr.Errorf(api.ExitUsage, "--pull: %q is not always, missing, never or policy", o.pull)
	}
	if o.pull != "policy" {
		o.Pull = image.PullMode(o.pull)
	}
	if o.project.Arch, err = packer.ParsePlatform(o.Platform); err != nil {
		return err
	}
	if o.SitePasswords, err = a.readServicePasswords(o.sitePasswords); err != nil {
		return err
	}
	for _, value := range o.sitePasswords {
		_, file, _ := strings.Cut(value, "=")
		o.SecretFiles = append(o.SecretFiles, file)
	}
	o.project.Stdin, o.project.Environ = a.stdin, os.Environ()
	if o.Project, err = deploy.Load(ctx, o.project); err != nil {
		return err
	}
	if o.dryRun {
		return a.previewProject(ctx, o.UpRequest)
	}
	if err := deploy.ReportLoaded(ctx, o.Project); err != nil {
		return err
	}
	if _, err := a.connect(ctx); err != nil {
		if o.Project.IsIncomplete {
			err = cmp.Or(deploy.ReportFindings(ctx, o.Project.Findings), err)
		}
		return err
	}
	var done deploy.Result
	// The store is closed before the logs are followed, which may take days.
	err = a.withStoreAndSwarm(ctx, func(_ *store.Store, c *client.Client) error {
		result, planned, err := deploy.Up(ctx, c, o.UpRequest)
		if !planned {
			return err
		}
		done = result
		if o.detach {
			return errors.Join(err, answerLines(a, done.Changes))
		}
		for _, one := range done.Changes { // further events follow
			if printErr := a.p.Event(one, one.String()); printErr != nil {
				return errors.Join(err, printErr)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	if !o.detach {
		return a.attachServices(ctx, o.Project.Name, done.Running)
	}
	for _, s := range done.Running {
		if a.client.WithVerifiedFields(api.Instance{ID: s.ID}).Locked {
			continue
		}
		for _, port := range s.Ports {
			a.p.Note("to reach %s from this machine: {form forward %d:%d %s}", s.Name, port.Local, port.Target, s.Instance)
		}
	}
	return nil
}

// previewProject is the dry run.
func (a *app) previewProject(ctx context.Context, r deploy.UpRequest) error {
	p, err := a.planProject(ctx, r)
	return errors.Join(err, a.p.PrintResult(p, func(w io.Writer) { writeProject(w, p) }))
}

// planProject returns the project also with an error.
func (a *app) planProject(ctx context.Context, r deploy.UpRequest) (*compose.Project, error) {
	if err := deploy.ReportLoaded(ctx, r.Project); err != nil {
		return r.Project, err
	}
	c, err := a.connect(ctx)
	if err != nil {
		return r.Project, a.checkWithoutSwarm(ctx, r, err)
	}
	return deploy.Preview(ctx, c, r)
}

// checkWithoutSwarm ends a dry run that could not connect. It fails as form up does, unless this machine knows no swarm.
func (a *app) checkWithoutSwarm(ctx context.Context, r deploy.UpRequest, connectErr error) error {
	if r.Project.IsIncomplete {
		if err := deploy.ReportFindings(ctx, r.Project.Findings); err != nil {
			return err
		}
	}
	if silent, ok := errors.AsType[*swarm.UnreachableError](connectErr); !ok || !silent.NoNetwork {
		return connectErr
	}
	if !a.p.JSON {
		a.p.Note("this machine belongs to no swarm yet, so only the files were checked")
	}
	return r.CheckSitePasswords()
}

func writeProject(w io.Writer, p *compose.Project) {
	var rows [][]string
	for _, s := range p.Services {
		from := s.Image
		if s.Build != nil {
			from = s.Build.Dockerfile
		}
		var ports []string
		for _, port := range s.Ports {
			ports = append(ports, strings.TrimPrefix(fmt.Sprintf("%d:%d", port.Local, port.Target), "0:"))
		}
		for _, port := range s.PublicUDP {
			ports = append(ports, fmt.Sprintf("%d:%d/udp", port.Local, port.Target))
		}
		if s.Public {
			ports = append(ports, "public")
		}
		for _, r := range s.Domains {
			ports = append(ports, r.Address())
		}
		after := lists.Map(s.DependsOn, func(d compose.Dependency) string { return d.Service })
		cell := func(list []string) string { return strings.Join(list, ",") }
		rows = append(rows, []string{
			s.Instance, from, strconv.Itoa(s.Replicas), strconv.Itoa(s.VCPU), phrase.Bytes(s.MemoryBytes), cell(ports), cell(s.DataPaths()), cell(after),
		})
	}
	if len(rows) > 0 {
		cli.Table(w, []string{"INSTANCE", "FROM", "REPLICAS", "VCPU", "MEMORY", "PORTS", "VOLUMES", "AFTER"}, rows)
	}
}
