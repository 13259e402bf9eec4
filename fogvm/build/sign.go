package build

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// Built is what the steps of a Formfile leave behind. It is all that Sign takes from the machine that
// ran them. The fields that Result also has mean the same, but without the layers of Options.Image.
type Built struct {
	Layers             []rootnode.Entry
	LayerSteps         []string
	Steps, CachedSteps int
	Duration           time.Duration
	Warnings           []string
	Lock               *lockfile.Lock
	Source             *rootnode.SourceRecord
	UIDs               map[string]int // of the Formfile's users
	Init               string         // the Formfile's, unless that is systemd by default and the files lack it
}

// Build is Execute followed by Sign.
func Build(ctx context.Context, opts Options) (*Result, error) {
	if err := opts.checkKey(); err != nil {
		return nil, err
	}
	built, err := Execute(ctx, opts)
	if err != nil {
		return nil, err
	}
	return Sign(ctx, opts, built)
}

func (o Options) checkKey() error {
	if len(o.Key) != ed25519.PrivateKeySize && o.Rebuild == nil {
		return errors.New("build: Key is required")
	}
	return nil
}

// Sign writes the pack of a Formfile whose steps have run. Their layers must be in opts.Store. It needs
// no sandbox, and works on every system.
func Sign(ctx context.Context, opts Options, built *Built) (*Result, error) {
	if err := opts.checkKey(); err != nil {
		return nil, err
	}
	base, err := opts.Store.Base(ctx, opts.Base)
	if err != nil {
		return nil, fmt.Errorf("base %s: %w", opts.Base, err)
	}
	run, err := opts.runConfig(built)
	if err != nil {
		return nil, err
	}
	res := &Result{Steps: built.Steps, CachedSteps: built.CachedSteps, Duration: built.Duration, Lock: built.Lock}
	res.LayerSteps = slices.Concat(built.LayerSteps, make([]string, len(opts.Image)))
	res.Root = rootnode.Root{
		Name: opts.File.Name, Description: opts.File.Description, Base: opts.Base, Arch: base.PackArch(),
		Layers: slices.Concat(built.Layers, opts.Image), Run: run, Source: built.Source,
	}
	if opts.Finish != nil {
		if err := opts.Finish(ctx, &res.Root); err != nil {
			return nil, err
		}
	}
	res.Layers = res.Root.Layers
	if opts.Rebuild != nil {
		res.Root.Author = opts.Rebuild.Author
		res.CID, err = store.PackCID(res.Root)
	} else {
		res.CID, err = opts.Store.PutPack(ctx, res.Root, opts.Key)
	}
	if err != nil {
		return nil, fmt.Errorf("write the pack: %w", err)
	}
	for _, w := range opts.File.Warnings {
		res.Warnings = append(res.Warnings, w.String())
	}
	res.Warnings = append(res.Warnings, built.Warnings...)
	return res, nil
}

// runConfig returns the Formfile's part of the root. It contains no host details and no times, so
// the same Formfile gives the same bytes.
func (o Options) runConfig(built *Built) (rootnode.RunConfig, error) {
	f := o.File
	run := rootnode.RunConfig{
		VCPU: f.VCPU, MemoryBytes: f.MemoryBytes, DiskBytes: f.DiskBytes,
		Workdir: f.Workdir, Entrypoint: f.Entrypoint,
		Restart: f.Restart, Init: built.Init, Partition: f.Partition, Replicas: f.Replicas,
		Settings: f.Settings,
	}
	for _, v := range f.Env {
		run.Env = append(run.Env, rootnode.EnvVar{Scope: v.Scope, Key: v.Key, Value: v.Value})
	}
	for _, l := range f.Labels {
		run.Labels = append(run.Labels, rootnode.EnvVar{Key: l.Key, Value: l.Value})
	}
	for _, p := range f.Expose {
		run.Expose = append(run.Expose, rootnode.Port{Port: p.Port, Proto: p.Proto, Public: p.Public, Sticky: p.Sticky})
	}
	for _, g := range f.GPUs {
		run.GPU = append(run.GPU, rootnode.GPU{Model: g.Model, Count: g.Count})
	}
	if h := f.Health; h != nil {
		run.Health = &rootnode.Health{
			Kind: h.Kind, Command: h.Command, Port: h.Port, Path: h.Path, Host: h.Host,
			Interval: h.Interval.Milliseconds(), Timeout: h.Timeout.Milliseconds(), Retries: h.Retries,
		}
	}
	for _, u := range f.Users {
		su, err := o.packUser(u, built.UIDs[u.Username])
		if err != nil {
			return rootnode.RunConfig{}, err
		}
		run.Users = append(run.Users, su)
	}
	return run, nil
}

func (o Options) packUser(u formfile.User, uid int) (rootnode.User, error) {
	hash := string(u.PasswordHash)
	if u.Password != "" {
		var err error
		if o.Rebuild != nil {
			hash, err = hashWithSalt(u, saltIn(o.Rebuild, u.Username))
		} else {
			hash, err = hashPassword(o.Key, o.File.Name, u)
		}
		if err != nil {
			return rootnode.User{}, err
		}
	}
	return rootnode.User{
		Name: u.Username, UID: uid, PasswordHash: hash, SSHAuthorizedKeys: u.SSHKeys, Groups: u.Groups, Shell: u.Shell,
		Sudo: u.Sudo, LockPassword: u.LockPassword, SSHPasswordAuth: u.SSHPwauth, DisableRoot: u.DisableRoot, ExpirePassword: u.ExpirePasswd,
	}, nil
}
