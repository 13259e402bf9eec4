package deploy

import (
	"context"
	"errors"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
)

// checkServices adds the findings of PlanUp that need neither a registry nor a swarm, so that they
// come before any build, and a dry run without a swarm has them too.
func checkServices(ctx context.Context, p *compose.Project) error {
	for _, s := range p.Services {
		if s.Replicas > 0 {
			p.Findings = append(p.Findings, checkService(ctx, p, s)...)
		}
	}
	for _, s := range p.ListInstances() {
		if s.SharedVM() != nil && s.Replicas > 0 && !p.IsRefused() {
			p.Findings = append(p.Findings, checkSharedVM(p, s)...)
		}
	}
	return ctx.Err()
}

func checkService(ctx context.Context, p *compose.Project, s *compose.Service) (findings []compose.Finding) {
	var img *image.Image
	var err error
	if b := s.Build; b != nil {
		img, err = packer.PreviewDockerfile(ctx, packer.DockerBuild{File: b.Dockerfile, Inline: b.Inline, Target: b.Target, Args: b.Args})
		if err != nil {
			return []compose.Finding{s.Finding(compose.Refusal, "build", err.Error())}
		}
	}
	if img == nil { // assume the best of it
		img = &image.Image{Name: "unknown"}
		img.Config.Cmd = []string{"/program"}
		if _, err := s.NewRelease(img); errors.Is(err, compose.ErrNoPublicPort) {
			findings = append(findings,
				s.Finding(compose.Note, "ports", "none is listed, so the image's first EXPOSE becomes public; form up fails if the image has none"))
		}
		img.Config.ExposedPorts = map[string]struct{}{"80/tcp": {}}
	}
	r, err := s.NewRelease(img)
	if err != nil {
		return append(findings, s.Refuse(err))
	}
	if err := checkShipRequest(p, s, r); err != nil {
		findings = append(findings, s.Finding(compose.Refusal, "environment", err.Error()))
	}
	return findings
}

// checkSharedVM is checkService for the limits of a shared VM. It assumes the best of the images.
func checkSharedVM(p *compose.Project, s *compose.Service) []compose.Finding {
	var parts []compose.Part
	members := s.SharedVM().Members
	for n, m := range members {
		img := &image.Image{Name: "unknown"}
		img.Config.Cmd, img.Config.ExposedPorts = []string{"/program"}, map[string]struct{}{fmt.Sprintf("%d/tcp", 65535-n): {}}
		r, err := m.NewRelease(img)
		if err != nil {
			return nil // checkService reports it
		}
		if m.Replicas > 0 {
			parts = append(parts, compose.Part{Release: r})
		}
	}
	r, _, err := s.Combine(parts)
	if err == nil {
		err = checkShipRequest(p, s, r)
	}
	if err != nil {
		return []compose.Finding{members[0].Refuse(err)}
	}
	return nil
}

// checkShipRequest returns the error of makeShipRequest with its first hint, because a finding has only a text.
func checkShipRequest(p *compose.Project, s *compose.Service, r *compose.Release) error {
	d := Plan{request: UpRequest{Project: p}}
	_, err := d.makeShipRequest(&service{Service: s}, r)
	if e, ok := errors.AsType[*usererr.Error](err); ok && len(e.Hints) > 0 {
		return errors.New(e.Text + "; " + e.Hints[0].String())
	}
	return err
}
