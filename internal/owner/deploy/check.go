package deploy

import (
	"context"
	"errors"

	"github.com/formthefog/formation/internal/owner/compose"
	"github.com/formthefog/formation/internal/packing/image"
	"github.com/formthefog/formation/internal/packing/packer"
	"github.com/formthefog/formation/internal/text/usererr"
)

// checkServices adds the findings of PlanUp that need neither a registry nor a swarm, so that a dry
// run has them too.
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
			findings = append(findings, s.Finding(compose.Note, "ports", "none is listed, so the image's first EXPOSE becomes public; form up fails if the image has none"))
		}
		img.Config.ExposedPorts = map[string]struct{}{"80/tcp": {}}
	}
	r, err := s.NewRelease(img)
	if err != nil {
		return append(findings, s.Refuse(err))
	}
	d := Plan{request: UpRequest{Project: p}}
	if _, err := d.makeShipRequest(&service{Service: s}, r); err != nil {
		text := err.Error()
		if e, ok := errors.AsType[*usererr.Error](err); ok && len(e.Hints) > 0 {
			text = e.Text + "; " + e.Hints[0].String()
		}
		findings = append(findings, s.Finding(compose.Refusal, "environment", text))
	}
	return findings
}
