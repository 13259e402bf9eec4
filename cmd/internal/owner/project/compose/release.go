package compose

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/fogvm/guestwire/seed"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Release is a service together with its image: the content of its pack and its variables.
type Release struct {
	Run       rootnode.RunConfig
	Files     []image.File      // for one more layer; see ExtractKept
	Variables map[string]string // secret
	Domains   []domain.Rule     // for the spec; they are no part of the pack
	Findings  []Finding

	service      *Service
	imageVolumes []run.Volume // of a member of a SharedVM, which Combine mounts
	needsInputs  bool         // see OmitInputs
}

// NewRelease applies the service's settings to an image, which it does not modify.
func (s *Service) NewRelease(img *image.Image) (*Release, error) {
	edited := *img
	s.overrideConfig(&edited.Config)
	cfg, notes, err := edited.RunConfig()
	if err != nil {
		return nil, err
	}
	if s.config.Command != nil || s.config.Entrypoint != nil {
		// RunConfig drops a bare shell. That is right only with a terminal ("stay up").
		argv := slices.Concat(edited.Config.Entrypoint, edited.Config.Cmd)
		if !s.config.Tty && !s.config.StdinOpen {
			cfg.Entrypoint = argv
		}
	}
	if s.Job && len(cfg.Entrypoint) == 0 {
		return nil, errors.New("another service waits for it to complete, but it has no command; set command")
	}
	cfg.VCPU, cfg.MemoryBytes, cfg.BorrowedBytes, cfg.DiskBytes = s.VCPU, s.MemoryBytes, s.Borrowed, s.DiskBytes
	cfg.Restart, cfg.Project, cfg.Aliases = s.Restart, s.project, s.Aliases
	cfg.StopTimeout, cfg.Hosts, cfg.Sysctls = s.settings.StopTimeout, s.settings.Hosts, s.settings.Sysctls
	cfg.Replicate, cfg.Jobs, cfg.Fence, cfg.Sleep = s.settings.Replicate, s.settings.Jobs, s.settings.Fence, s.settings.Sleep
	cfg.OwnHostname, cfg.DomainName, cfg.RunOnce = s.settings.OwnHostname, s.settings.DomainName, s.settings.RunOnce
	cfg.Ulimits, cfg.Umask, cfg.Groups, cfg.StopHooks = s.settings.Ulimits, s.settings.Umask, s.settings.Groups, slices.Clone(s.settings.StopHooks)
	if len(cfg.Entrypoint) > 0 {
		cfg.Input = s.settings.Input
	}
	cfg.Ephemeral = s.settings.Ephemeral
	r := &Release{Run: cfg, Variables: maps.Clone(s.variables), service: s}
	for _, text := range notes {
		r.Findings = append(r.Findings, s.Finding(Note, "image", text))
	}
	first, proto, noPort := r.findFirstPort() // before the image's ports are gone
	inImage := r.Run.Expose
	if err := r.exposePorts(); err != nil {
		return nil, err
	}
	if err := r.addDomains(rootnode.Port{Port: first.Target, Proto: proto}, noPort); err != nil {
		return nil, err
	}
	r.noteImagePorts(img.Config.Cmd, inImage)
	if s.vm != nil {
		r.imageVolumes, r.Run.Volumes = r.Run.Volumes, nil
	}
	r.placeMounts()
	if s.callsSharedVM {
		r.Run.Labels = append(r.Run.Labels, rootnode.EnvVar{Key: store.CallsServicesLabel, Value: "true"})
	}
	r.hideArguments()
	if len(s.Secrets) > 0 { // a changed variable restarts the instance; a changed file does not
		sum := sha256.Sum256(fmt.Appendf(nil, "%q", s.Secrets))
		r.Variables[secretsVersionVariable] = hex.EncodeToString(sum[:4])
	}
	return r, cmp.Or(r.addInputs(), r.Run.Settings.Check())
}

func (s *Service) overrideConfig(to *dockerspec.DockerOCIImageConfig) {
	c := s.config
	if c.Entrypoint != nil {
		to.Entrypoint, to.Cmd = c.Entrypoint, nil
		if slices.Equal(to.Entrypoint, []string{""}) {
			to.Entrypoint = nil
		}
	}
	if c.Command != nil {
		to.Cmd = c.Command
	}
	to.User, to.WorkingDir, to.StopSignal = cmp.Or(c.User, to.User), cmp.Or(c.WorkingDir, to.WorkingDir), cmp.Or(c.StopSignal, to.StopSignal)
	h := cmp.Or(c.HealthCheck, &types.HealthCheckConfig{})
	check := *cmp.Or(to.Healthcheck, &dockerspec.HealthcheckConfig{})
	if len(h.Test) > 0 {
		check.Test = h.Test
	}
	for field, value := range map[*time.Duration]*types.Duration{&check.Interval: h.Interval, &check.Timeout: h.Timeout, &check.StartPeriod: h.StartPeriod} {
		if value != nil {
			*field = time.Duration(*value)
		}
	}
	if h.Retries != nil {
		check.Retries = int(*h.Retries)
	}
	to.Healthcheck = &check
	if h.Disable || s.Job || len(check.Test) == 0 {
		to.Healthcheck = nil
	}
}

// placeMounts merges the service's volumes and mounts with the volumes of the image.
func (r *Release) placeMounts() {
	s := r.service
	volumes := map[string]run.Volume{}
	for _, v := range r.Run.Volumes {
		volumes[v.Path] = v
	}
	for _, m := range s.Mounts {
		if c, ok := s.copies[m.Path]; ok {
			c.Target = m.Source
			r.Files = append(r.Files, c.File)
		}
		delete(volumes, m.Path)
		r.Run.Mounts = append(r.Run.Mounts, m)
	}
	r.Run.Data = s.collectData()
	for _, v := range s.Views {
		delete(volumes, v.Path)
	}
	for _, f := range s.seeds {
		if f.Source != "" {
			r.Files = append(r.Files, f.toImageFile())
		}
		if f.notes != nil {
			r.Files = append(r.Files, image.File{Target: f.Source + seed.NotesSuffix, Content: f.notes})
		}
	}
	labels := map[string]string{}
	for _, v := range s.Volumes {
		volumes[v.Path], labels[v.Path] = v.Volume, v.Name
	}
	r.Run.Volumes = nil
	for _, target := range sortedKeys(volumes) {
		r.Run.Volumes = append(r.Run.Volumes, volumes[target])
		if name := labels[target]; name != "" {
			r.Run.Labels = append(r.Run.Labels, rootnode.EnvVar{Key: volumeLabel + target, Value: name})
		}
	}
	for _, h := range s.earlierVolumes {
		if _, used := volumes[h.Volume]; !used {
			label := rootnode.EnvVar{Key: retiredLabel + h.Volume}
			if h.target != h.Volume {
				label.Value = h.target
			}
			r.Run.Labels = append(r.Run.Labels, label)
		}
	}
}

var mayHoldSecret = regexp.MustCompile(`(?i)\$|pass|secret|token|key|auth|://\S*@`)

// hideArguments moves the arguments of the file's commands from the pack into secret variables.
// With secrets, a replica's move may depend on the owner's device. So a service without secrets
// gets them only if an argument looks sensitive.
func (r *Release) hideArguments() {
	s, count := r.service, 0
	keys := []key{s.key("command"), s.key("entrypoint"), s.key("healthcheck", "test"), s.key("pre_stop")}
	if len(s.variables)+len(s.Secrets) == 0 && !slices.ContainsFunc(keys, func(k key) bool { return s.sources.anyScalar(k, mayHoldSecret.MatchString) }) {
		return
	}
	hide := func(argv []string, first int) []string {
		argv = slices.Clone(argv)
		for i := first; i < len(argv); i++ {
			word, variable := run.HideArgument(count)
			r.Variables[variable], argv[i] = argv[i], word
			count++
		}
		return argv
	}
	if s.config.Command != nil || s.config.Entrypoint != nil {
		r.Run.Entrypoint = hide(r.Run.Entrypoint, 1)
	}
	if h := s.config.HealthCheck; h != nil && len(h.Test) > 0 && r.Run.Health != nil {
		r.Run.Health.Command = hide(r.Run.Health.Command, 1)
	}
	for n, h := range r.Run.StopHooks {
		r.Run.StopHooks[n].Command, r.Run.StopHooks[n].Env = hide(h.Command, 1), hide(h.Env, 0)
	}
}
