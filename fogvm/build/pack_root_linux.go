package build

import (
	"context"
	"fmt"

	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func (b *builder) writePack(ctx context.Context) (*Result, error) {
	if err := b.finalizeUsers(); err != nil {
		return nil, err
	}
	if err := b.checkInit(); err != nil {
		return nil, err
	}
	run, err := b.runConfig()
	if err != nil {
		return nil, err
	}
	b.layers = append(b.layers, b.Image...)
	res := &Result{Steps: len(b.plan), CachedSteps: b.cached, Layers: b.layers}
	res.Root = store.Root{Name: b.File.Name, Description: b.File.Description, Base: b.Base, Layers: b.layers, Run: run}
	res.LayerSteps = append(b.layerSteps, make([]string, len(b.Image))...)
	res.Root.Source, res.Lock = b.finishSource()
	if b.Finish != nil {
		if err := b.Finish(ctx, &res.Root); err != nil {
			return nil, err
		}
		res.Layers = res.Root.Layers
	}
	if b.Rebuild != nil {
		res.Root.Author = b.Rebuild.Author
		res.CID, err = store.PackCID(res.Root)
	} else {
		res.CID, err = b.Store.PutPack(ctx, res.Root, b.Key)
	}
	if err != nil {
		return nil, fmt.Errorf("write the pack: %w", err)
	}
	b.lintPack()
	for _, w := range b.File.Warnings {
		res.Warnings = append(res.Warnings, w.String())
	}
	res.Warnings = append(append(res.Warnings, b.ctxDir.warnings...), b.warnings...)
	return res, nil
}

const systemdPath = "/usr/lib/systemd/systemd"

func (b *builder) checkInit() error {
	if b.File.Init != formfile.Systemd {
		return nil
	}
	if st, _, unsure := b.statInSteps(systemdPath); st != nil || unsure && b.base.Systemd {
		return nil
	}
	if !b.File.InitWritten {
		b.File.Init = formfile.DefaultInit
		return nil
	}
	return fmt.Errorf("%s: INIT systemd: neither the base %s nor a step installs systemd: write INSTALL systemd-sysv, or INIT agent", b.File.Source, b.File.From)
}

// runConfig returns the Formfile's part of the root. It contains no host details and no times, so
// the same Formfile gives the same bytes.
func (b *builder) runConfig() (store.RunConfig, error) {
	f := b.File
	run := store.RunConfig{
		VCPU: f.VCPU, MemoryBytes: f.MemoryBytes, DiskBytes: f.DiskBytes,
		Workdir: f.Workdir, Entrypoint: f.Entrypoint,
		Restart: f.Restart, Init: f.Init, Partition: f.Partition, Replicas: f.Replicas,
		Settings: f.Settings,
	}
	for _, v := range f.Env {
		run.Env = append(run.Env, store.EnvVar{Scope: v.Scope, Key: v.Key, Value: v.Value})
	}
	for _, l := range f.Labels {
		run.Labels = append(run.Labels, store.EnvVar{Key: l.Key, Value: l.Value})
	}
	for _, p := range f.Expose {
		run.Expose = append(run.Expose, store.Port{Port: p.Port, Proto: p.Proto, Public: p.Public, Sticky: p.Sticky})
	}
	for _, g := range f.GPUs {
		run.GPU = append(run.GPU, store.GPU{Model: g.Model, Count: g.Count})
	}
	if h := f.Health; h != nil {
		run.Health = &store.Health{
			Kind: h.Kind, Command: h.Command, Port: h.Port, Path: h.Path, Host: h.Host,
			Interval: h.Interval.Milliseconds(), Timeout: h.Timeout.Milliseconds(), Retries: h.Retries,
		}
	}
	for _, u := range f.Users {
		su, err := b.packUser(u)
		if err != nil {
			return store.RunConfig{}, err
		}
		run.Users = append(run.Users, su)
	}
	return run, nil
}

func (b *builder) packUser(u formfile.User) (store.User, error) {
	hash := string(u.PasswordHash)
	if u.Password != "" {
		var err error
		if b.Rebuild != nil {
			hash, err = hashWithSalt(u, saltIn(b.Rebuild, u.Username))
		} else {
			hash, err = hashPassword(b.Key, b.File.Name, u)
		}
		if err != nil {
			return store.User{}, err
		}
	}
	return store.User{
		Name: u.Username, UID: b.users.Users[u.Username].UID, PasswordHash: hash, SSHAuthorizedKeys: u.SSHKeys, Groups: u.Groups, Shell: u.Shell,
		Sudo: u.Sudo, LockPassword: u.LockPassword, SSHPasswordAuth: u.SSHPwauth, DisableRoot: u.DisableRoot, ExpirePassword: u.ExpirePasswd,
	}, nil
}
