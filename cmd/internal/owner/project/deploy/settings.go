package deploy

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/variable"
	storerun "github.com/formthefog/formation/store/run"
)

// The settings that flags and form update have given a service follow it to its next instance.

func unknownPortsError(instance, service string) error {
	return usererr.Errorf(api.ExitUnreachable, "the pack of %s tells which ports are public, and cannot be read; nothing was changed", instance).
		Hint("to keep the service public: {form up --public %s}", service).Hint("to close it: {form up --private %s}", service)
}

// keepPublic lets an earlier --public follow. The release of s must then be made again.
func (d *Plan) keepPublic(ctx context.Context, s *service, o origin) error {
	ran := o.ran
	if serving := d.serving[o.from.Name]; serving.ID == o.from.ID && ship.RunsService(serving.Spec, storerun.ServiceInstance(d.request.Project.Name, o.was)) {
		ran = serving.Spec
	}
	if len(reach.MarkedPorts(&ran)) == 0 || !o.member.MayStayPublic() {
		return nil
	}
	pack, err := readPackOf(ctx, d.client, d.packer.Store, ran)
	if err != nil {
		return cmp.Or(ctx.Err(), unknownPortsError(ran.Name, o.member.Name))
	}
	err = o.member.KeepPublic(ran.Name, pack, o.was)
	s.isReopened = s.isReopened || o.member.Public
	return err
}

// keepSettings passes on variables, labels, the region and the mode of copies. All services of a VM share them.
func (d *Plan) keepSettings(ctx context.Context, s *service, o origin) error {
	from, w := o.from, &s.want
	if serving := d.serving[from.Name]; serving.ID == from.ID {
		from.Env = serving.Env
	}
	refuse := func(what string, flag ...string) error {
		return usererr.Errorf(api.ExitUsage, "%s would run in the VM of %s, which does not have the same %s; nothing was changed", o.member.Name, s.Instance, what).
			Hint("give both the same with {form update}, or drop it: {form update %s %s}", from.Name, flag)
	}
	var added []string
	from.Env = variables.Reveal(d.client, from.Spec).Env
	for _, name := range slices.Sorted(maps.Keys(from.Env)) {
		switch has, isSet := w.Env.ApplyTo(variables.Reveal(d.client, s.old.Spec).Env)[name]; {
		case edit.IsReservedVariable(name):
		case variable.IsSealed(from.Env[name]):
			return usererr.Errorf(api.ExitNotAllowed, "a limited key cannot pass the variable %s of %s on to %s; nothing was changed", name, from.Name, s.Instance).
				Hint(client.UseOwnersKey)
		case !isSet:
			w.Env.Set[name], added = from.Env[name], append(added, name)
		case has != from.Env[name]:
			return refuse("value of "+name, "--env", name+"-")
		}
	}
	// An existing VM gets no further condition, because its node may not meet it.
	for _, name := range slices.Sorted(maps.Keys(from.Labels)) {
		switch has, isSet := w.Labels.ApplyTo(s.old.Labels)[name]; {
		case strings.HasPrefix(name, nodelabel.Reserved) || isSet && has == from.Labels[name]:
		case isSet || s.id != "":
			return refuse("label "+name, "--label", name+"-")
		default:
			w.Labels.Set = client.Edits{Set: map[string]string{name: from.Labels[name]}}.ApplyTo(w.Labels.Set)
		}
	}
	if from.Region != "" && from.Region != s.old.Region {
		if s.id != "" || w.Region != nil && *w.Region != from.Region {
			return refuse("region", "--region", "")
		}
		w.Region = &from.Region
	}
	// The copies of an instance with volumes are for those volumes.
	if run := s.release.Run; s.id == "" && from.Replicate != "" && run.Replicate.Mode == "" && from.hasVolumes() == (len(run.Volumes) > 0) {
		if w.Replicate = d.request.Replicate; w.Replicate.Mode == "" {
			w.Replicate = storerun.Replication{Mode: from.Replicate, Copies: from.Copies}
		}
	}
	if len(added) > 0 && !s.isReopened {
		progress.Note(ctx, ship.KindInherited, "%s gets these variables of %s: %s", s.Instance, from.Name, strings.Join(added, ", "))
	}
	return nil
}

// warnLeftDelegates names the keys that can no longer deploy a service. A guess gives nobody a right.
func (d *Plan) warnLeftDelegates(ctx context.Context, s *service, o origin) {
	for _, k := range d.author.Devices() {
		if slices.Contains(o.from.Delegates, k.Key) && !slices.Contains(s.old.Delegates, k.Key) && (k.May == "" || !k.MayDeploy(s.Instance)) {
			command := advice.Textf("{form key delegate %s %s}", s.Instance, k.Key)
			if k.May != "" {
				command = advice.Textf("{form key device add %s --may %s}", k.Key, strings.Join(append(k.May.Words(), "deploy:"+s.Instance), ","))
			}
			progress.Warn(ctx, ship.KindInherited, "the key %s may deploy %s, but not %s\nhint: to allow that: %s", k.Key.Short(), o.from.Name, s.Instance, command)
		}
	}
}
