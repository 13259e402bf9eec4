package main_test

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/store"
)

// dialSecondOwner connects a member that has only the ticket.
func (s *swarm) dialSecondOwner(ctx context.Context) (c *client.Client, err error) {
	if s.secondOwner == nil {
		cfg := s.configOf("second-owner", s.nodes[0], s.outside)
		cfg.Key = func() (ed25519.PrivateKey, error) { return ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), nil }
		s.secondOwner, err = client.Dial(ctx, cfg)
	}
	return s.secondOwner, err
}

// checkSecondOwner fails if another member reads more of an instance than its names and sizes.
func (s *swarm) checkSecondOwner(ctx context.Context, i api.Instance) error {
	c, err := s.dialSecondOwner(ctx)
	if err != nil {
		return err
	}
	if i, err = c.API().Instance(ctx, i.ID); err != nil {
		return err
	}
	plain := appinfo.ListPlainVariables(i.Spec.Env)
	for _, r := range s.nodes[0].state.View().Records(i.Owner, i.ID) {
		plain = slices.Concat(plain, appinfo.ListPlainVariables(r.Spec.Env), appinfo.ListPlainVariables(r.Spec.Fallback.Env), listPlainJobs(api.JobsOf(r.Spec.Jobs)))
	}
	if plain = append(plain, listPlainJobs(i.Spec.Jobs)...); len(plain) > 0 {
		return fmt.Errorf("a second owner reads %v", plain)
	}
	_, details := c.API().Details(ctx, i.ID)
	logs := c.API().Logs(ctx, i.ID, api.LogOptions{}, func(api.LogLine) error { return nil })
	if api.ExitCode(details) != api.ExitNotAllowed || api.ExitCode(logs) != api.ExitNotAllowed {
		return fmt.Errorf("a second owner asks for its output, and gets: %v; %v", details, logs)
	}
	return nil
}

func listPlainJobs(jobs []api.Job) (commands []string) {
	for _, j := range jobs {
		commands = append(commands, j.Command...)
	}
	return commands
}

// tryPacksAsSecondOwner runs only at the end, because it asks every node for each pack.
func (s *swarm) tryPacksAsSecondOwner() error {
	ctx := context.Background()
	c, err := s.dialSecondOwner(ctx)
	if err != nil {
		return err
	}
	return c.WithStore(ctx, func(own *store.Store) (failures error) {
		for _, spec := range s.nodes[0].state.View().Instances() {
			if _, err := packs.Ensure(ctx, c, own, cid.MustParse(spec.Pack)); client.ExitCode(err) != api.ExitNotAllowed {
				failures = errors.Join(failures, fmt.Errorf("a second owner pulls the pack of %s, and gets: %v", spec.Name, err))
			}
		}
		return failures
	})
}
