package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// ReportLoaded is ReportFindings for a result of Load that goes to PlanUp. The findings of an incomplete
// project depend on the swarm, so PlanUp reports those.
func ReportLoaded(ctx context.Context, p *compose.Project) error {
	if p.IsIncomplete {
		return nil
	}
	return ReportFindings(ctx, p.Findings)
}

// inheritData adapts the project to its present instances, and reports the findings that are new.
func (d *Plan) inheritData(ctx context.Context, au *crdt.Author) error {
	loaded := d.request.Project
	p, err := d.completeProject(ctx, au)
	if err != nil {
		return err
	}
	if err := d.findRenamedByVolumes(ctx, p); err != nil {
		return err
	}
	d.request.Project = p
	d.Findings = slices.DeleteFunc(slices.Clone(p.Findings), func(f compose.Finding) bool { return !loaded.IsIncomplete && slices.Contains(loaded.Findings, f) })
	err = ReportFindings(ctx, d.Findings)
	if e, ok := errors.AsType[*usererr.Error](err); ok && p.NeedsOwner {
		e.Code = api.ExitNotAllowed
	}
	if err != nil {
		return err
	}
	if err := d.checkout.Save(ctx); err != nil && ctx.Err() == nil {
		progress.Warn(ctx, KindService, "this checkout cannot remember its files, so deleting one may need --prune: %v", err)
	}
	return nil
}

// completeProject reads the releases that serve, and translates the project with them.
func (d *Plan) completeProject(ctx context.Context, au *crdt.Author) (p *compose.Project, err error) {
	d.packs, d.serving = map[string]*rootnode.Root{}, map[string]servingRelease{}
	secrets, abandoned := map[string]map[string][]byte{}, map[string][][]string{}
	for _, i := range d.present {
		serving, err := edit.LoadServing(ctx, d.client, au, api.Instance{ID: i.ID})
		if err != nil {
			return nil, err
		}
		if opened, err := edit.OpenServing(d.client, serving); err == nil {
			secrets[i.Name] = edit.MapSecrets(opened)
		} else if client.ExitCode(err) != api.ExitNotAllowed && d.request.Project.IsIncomplete { // a limited key replaces no secret
			return nil, fmt.Errorf("this machine lacks variables or files, and those of %s cannot be read: %w", i.Name, err)
		}
		if abandoned[i.Name], err = d.fetchAbandoned(ctx, au, i, serving.Spec.Pack); err != nil {
			return nil, err
		}
		if err := d.readPacks(ctx, i, serving); err != nil {
			return nil, err
		}
	}
	deletedLayers := map[string][]string{}
	deleted, err := d.readDeleted(ctx, au, secrets, deletedLayers)
	if err != nil {
		return nil, err
	}
	if d.checkout, err = checkout.Open(ctx, d.request.Project.Folder, d.packer.CacheDir); err != nil {
		return nil, err
	}
	p, err = d.request.Project.Inherit(ctx, compose.Deployed{
		Packs: d.listServingPacks(), Deleted: deleted, Secrets: secrets, Checkout: d.checkout, Abandoned: abandoned, Domains: d.listFileDomains(deleted),
		FetchLayers: func(instance string) ([]string, error) {
			if layers, ok := deletedLayers[instance]; ok {
				return layers, nil
			}
			_, layers, err := ship.FetchLayers(ctx, d.client, d.packer.Store, d.serving[instance].Pack)
			return layers, err
		},
	})
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		return nil, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	if p.Findings = append(p.Findings, d.compareOtherProjects(ctx, au.Instances(), p)...); p.IsRefused() {
		return p, nil
	}
	return p, checkServices(ctx, p)
}

// readDeleted returns compose.Deployed.Deleted, and adds the secrets and layers of those instances. form down deletes
// the instances without data, whose variables may be the keys to the data of others.
func (d *Plan) readDeleted(
	ctx context.Context, au *crdt.Author, secrets map[string]map[string][]byte, layers map[string][]string,
) (map[string]*rootnode.Root, error) {
	p, packs := d.request.Project, map[string]*rootnode.Root{}
	if key, err := d.client.Key(); err != nil || stmt.KeyOf(key) != au.Owner() {
		return nil, err
	}
	isSettled := map[string]bool{}
	for _, i := range d.present {
		isSettled[i.Name] = true
		for _, s := range i.listServices() {
			isSettled[s.Instance] = true
		}
	}
	for _, r := range d.deleted {
		if r.Spec.Env[appinfo.ProjectVariable] != p.DockerName || isSettled[r.Spec.Name] || !p.Declares(r.Spec.Name) {
			continue
		}
		isSettled[r.Spec.Name] = true
		opened, err := edit.OpenRecordSecrets(d.client, r)
		if err != nil {
			return nil, err
		}
		secrets[r.Spec.Name] = edit.MapSecrets(opened)
		root, err := readPackOf(ctx, d.client, d.packer.Store, r.Spec)
		packs[r.Spec.Name] = root
		if err == nil && hasCopiedFiles(root.Run) {
			_, layers[r.Spec.Name], err = ship.FetchLayers(ctx, d.client, d.packer.Store, r.Spec.Pack)
		}
		if err != nil {
			progress.Note(ctx, KindService, "the pack of the deleted %s is gone, so its variables are known, but not its mounted files", r.Spec.Name)
			packs[r.Spec.Name] = &rootnode.Root{}
		}
	}
	return packs, nil
}

func hasCopiedFiles(cfg rootnode.RunConfig) bool {
	return slices.ContainsFunc(cfg.Mounts, func(m storerun.Mount) bool { return m.Kind == storerun.MountCopy }) ||
		slices.ContainsFunc(cfg.Services, func(s rootnode.Service) bool { return hasCopiedFiles(s.Run) })
}

// readPacks fills the entries of an instance in Plan.packs and Plan.serving.
func (d *Plan) readPacks(ctx context.Context, i projectInstance, serving edit.Serving) error {
	root, err := readPackOf(ctx, d.client, d.packer.Store, i.Spec)
	if err == nil {
		d.packs[i.Name] = root
		if serving.Spec.Pack != i.Pack {
			root, err = readPackOf(ctx, d.client, d.packer.Store, serving.Spec)
		}
	}
	switch {
	case err == nil:
		root = new(*root)
		root.Run, err = d.addAbandonedHomes(ctx, i, serving.Spec.Pack, compose.NameService(root.Run, i.service))
		d.serving[i.Name] = servingRelease{serving.Spec, root}
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	case d.needsPackOf(i) || d.needsPackOf(projectInstance{Spec: serving.Spec, service: i.service}):
		return usererr.Errorf(api.ExitUnreachable, "the pack of %s tells where its data is, and cannot be read; nothing was changed: %v", i.Name, err).
			Hint("start the node that runs it, and run {form up} again: {form status %s}", i.Name)
	default:
		progress.Warn(ctx, KindService, "the pack of %s cannot be read, so its volumes are not compared with the file: %v", i.Name, err)
	}
	return nil
}

// addAbandonedHomes adds to the pack that serves where the releases that its instance has gone back from have their data.
func (d *Plan) addAbandonedHomes(ctx context.Context, i projectInstance, serving string, cfg rootnode.RunConfig) (rootnode.RunConfig, error) {
	past := d.past[i.ID]
	first := max(0, slices.IndexFunc(past, func(r crdt.Record) bool { return r.Spec.Pack == serving }))
	seen := map[string]bool{serving: true}
	for _, r := range past[first:] {
		if seen[r.Spec.Pack] || !(projectInstance{Spec: r.Spec}).hasVolumes() {
			continue
		}
		seen[r.Spec.Pack] = true
		root, err := readPackOf(ctx, d.client, d.packer.Store, r.Spec)
		if err != nil {
			progress.Note(ctx, KindService, "%s has gone back from a release that cannot be read, so the volumes of that release are unknown: %v", i.Name, err)
		} else if cfg, err = compose.AddHomes(cfg, root.Run); err != nil {
			return cfg, err
		}
	}
	return cfg, ctx.Err()
}

// fetchAbandoned returns an entry of compose.Deployed.Abandoned.
func (d *Plan) fetchAbandoned(ctx context.Context, au *crdt.Author, i projectInstance, serving string) (all [][]string, err error) {
	if !i.hasVolumes() {
		return nil, nil
	}
	records, err := edit.ReadRecords(ctx, d.client, au, i.ID)
	if err != nil {
		return nil, err
	}
	first := max(0, slices.IndexFunc(records, func(r crdt.Record) bool { return r.Spec.Pack == serving }))
	seen := map[string]bool{serving: true}
	for _, r := range append(records[first:], crdt.Record{Spec: i.Spec}) {
		if seen[r.Spec.Pack] || r.Spec.Labels[nodelabel.Mounts] == "" {
			continue
		}
		seen[r.Spec.Pack] = true
		if _, layers, err := ship.FetchLayers(ctx, d.client, d.packer.Store, r.Spec.Pack); err != nil {
			progress.Note(ctx, KindService, "%s has gone back from a release that cannot be read, so its uploads stay: %v", i.Name, err)
		} else {
			all = append(all, layers)
		}
	}
	return all, ctx.Err()
}

// addFiles returns an image with the local files of a release, and with those that it keeps.
func (d *Plan) addFiles(ctx context.Context, img *image.Image, r *compose.Release) (_ *image.Image, err error) {
	dir, err := os.MkdirTemp("", "form-kept-")
	if err != nil {
		return nil, err
	}
	if err = r.ExtractKept(ctx, dir); err == nil {
		img, err = d.packer.AddFiles(ctx, img, r.Files)
	}
	return img, errors.Join(err, os.RemoveAll(dir))
}
