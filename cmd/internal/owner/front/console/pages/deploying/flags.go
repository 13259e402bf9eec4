package deploying

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store/run"
)

// Flag is a flag of the command that the page shows. The page makes that command from the same list.
type Flag struct {
	Name  string `json:"name"`  // without dashes
	Value string `json:"value"` // "" for a flag that takes none
}

// Secret is a secret that a ship sets.
type Secret struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Env   bool   `json:"env"`
}

// flagTable has, for each flag that a page may send, the function that reads its value.
type flagTable map[string]func(string) error

func (t flagTable) read(flags []Flag) error {
	for _, f := range flags {
		set := t[f.Name]
		if set == nil {
			return usererr.Errorf(api.ExitUsage, "the console has no option %.80q here", f.Name).Hint("use the command line for it")
		}
		if err := set(f.Value); err != nil {
			return usererr.Errorf(api.ExitUsage, "--%s %.200q: %w", f.Name, f.Value, err)
		}
	}
	return nil
}

func parsed[T any](to *T, parse func(string) (T, error)) func(string) error {
	return func(value string) (err error) {
		*to, err = parse(value)
		return err
	}
}

func text(to *string) func(string) error {
	return parsed(to, func(value string) (string, error) { return value, nil })
}

func list(to *[]string) func(string) error {
	return parsed(to, func(value string) ([]string, error) { return append(*to, value), nil })
}

func toggle(to *bool) func(string) error {
	return parsed(to, func(value string) (bool, error) {
		if value != "" {
			return false, errors.New("it takes no value")
		}
		return true, nil
	})
}

func parseReplicas(value string) (int, error) {
	n, err := strconv.Atoi(value)
	if err != nil || n < 1 || n > appspec.MaxReplicas {
		return 0, fmt.Errorf("it is not a number between 1 and %d", appspec.MaxReplicas)
	}
	return n, nil
}

// readShipFlags checks every flag and secret, before anything is built.
func readShipFlags(flags []Flag, secrets []Secret) (build packer.Request, r ship.Request, err error) {
	var env, labels, domains []string
	table := flagTable{
		"name": text(&r.Name), "replicas": parsed(&r.Replicas, parseReplicas), "env": list(&env), "label": list(&labels), "domain": list(&domains),
		"on": parsed(&r.On, client.ParseHosts), "replicate": parsed(&r.Replicate, run.ParseReplication),
		"region":    parsed(&r.Region, func(value string) (*string, error) { return &value, nil }),
		"keep-disk": toggle(&r.KeepDisk), "new-disk": toggle(&r.NewDisk), "reset": toggle(&r.Reset), "separate-data": toggle(&r.SeparateData),
		"ephemeral":   func(value string) error { return r.Overrides.Add("ephemeral", cmp.Or(value, run.WholeDisk)) },
		"no-rollback": toggle(&r.NoRollback), "ready-within": parsed(&r.ReadyWithin, time.ParseDuration),
		"drop-commits": toggle(&r.DropCommits), "no-cache": toggle(&build.NoCache), "target": text(&build.Target), "build-arg": list(&build.BuildArgs),
	}
	for _, name := range []string{"memory", "cpus", "disk", "expose", "public", "volume", "command", "entrypoint"} {
		table[name] = func(value string) error { return r.Overrides.Add(name, value) }
	}
	if err := table.read(flags); err != nil {
		return build, r, err
	}
	build.Name, build.Overrides, build.Site.Hosts = r.Name, r.Overrides, r.On
	var errs [4]error
	r.Env, errs[0] = ship.ParseEdits("--env", env)
	r.Labels, errs[1] = ship.ParseEdits("--label", labels)
	r.Domains.Ensure, errs[2] = edit.ParseDomains(domains)
	r.Secrets, errs[3] = readSecrets(secrets)
	return build, r, cmp.Or(cmp.Or(errs[:]...), r.Check())
}

func readSecrets(given []Secret) (out []edit.Secret, err error) {
	if len(given) > appspec.MaxSecrets {
		return nil, usererr.Errorf(api.ExitUsage, "%d secrets; an instance has at most %d", len(given), appspec.MaxSecrets)
	}
	for _, s := range given {
		switch err := edit.CheckSecret(s.Name, []byte(s.Value), s.Env); {
		case err != nil:
			return nil, err
		case s.Value == "":
			return nil, usererr.Errorf(api.ExitUsage, "secret %s has no value", s.Name).
				Hint("type its value, or remove its row; an update keeps the secrets that it does not name")
		case slices.ContainsFunc(out, func(o edit.Secret) bool { return o.Name == s.Name }):
			return nil, usererr.Errorf(api.ExitUsage, "secret %s is given twice", s.Name)
		}
		out = append(out, edit.Secret{Name: s.Name, Value: []byte(s.Value), Env: s.Env})
	}
	return out, nil
}

func readUpFlags(flags []Flag) (o compose.Options, r deploy.UpRequest, err error) {
	err = flagTable{
		"project-name": text(&o.Name), "profile": list(&o.Profiles), "public": list(&o.Public), "private": list(&o.Private),
		"on": parsed(&r.On, client.ParseHosts), "replicate": parsed(&r.Replicate, run.ParseReplication),
		"no-cache": toggle(&r.NoCache), "force-recreate": toggle(&r.Recreate), "remove-orphans": toggle(&r.RemoveOrphans),
		"keep-disk": toggle(&r.KeepDisk), "separate-data": toggle(&r.SeparateData), "drop-commits": toggle(&r.DropCommits),
		"no-rollback": toggle(&r.NoRollback), "ready-within": parsed(&r.ReadyWithin, time.ParseDuration),
	}.read(flags)
	return o, r, err
}

func readDownFlags(flags []Flag) (o compose.Options, r deploy.DownRequest, err error) {
	err = flagTable{"project-name": text(&o.Name), "volumes": toggle(&r.Volumes), "remove-orphans": toggle(&r.All)}.read(flags)
	return o, r, err
}
