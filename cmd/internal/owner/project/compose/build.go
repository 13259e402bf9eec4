package compose

import (
	"cmp"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/formthefog/formation/fogvm/build/image"
)

func (t *translator) translateImage(s *Service) {
	c := s.config
	s.Image = c.Image
	switch c.PullPolicy {
	case "", types.PullPolicyMissing, types.PullPolicyIfNotPresent, types.PullPolicyBuild:
		s.Pull = image.PullMissing
	case types.PullPolicyNever:
		s.Pull = image.PullNever
	case types.PullPolicyAlways:
		s.Pull = image.PullAlways
	default:
		s.Pull = image.PullAlways
		t.addFinding(Note, s.key("pull_policy"), "form up checks the registry on every run")
	}
	platform := strings.NewReplacer("x86_64", "amd64", "aarch64", "arm64").Replace(c.Platform)
	if arch, _, _ := strings.Cut(strings.TrimPrefix(platform, "linux/"), "/"); arch != "" && arch != "linux" && arch != t.options.Arch {
		t.addFinding(Refusal, s.key("platform"), "only linux/%s runs here; remove the key, or name the project's with --platform", t.options.Arch)
	}
	if builder, ok := t.findBuilder(c); ok {
		if _, done := t.builds[builder.Name]; !done {
			t.builds[builder.Name] = t.translateBuild(builder)
		}
		s.Build = t.builds[builder.Name]
	}
	if s.Build == nil && (strings.HasPrefix(c.Image, ".") || strings.HasPrefix(c.Image, "/") || strings.HasPrefix(c.Image, "~")) {
		t.addFinding(Refusal, s.key("image"),
			"%.200q is a path, and a compose file names only images in a registry; push the image, use build, or run the file with form ship", c.Image)
	} else if _, err := name.ParseReference(c.Image); err != nil && s.Build == nil && c.Image != "" {
		t.addFinding(Refusal, s.key("image"), "%.200q is not an image name such as node:22 or ghcr.io/owner/app:1.0", c.Image)
	}
}

func (t *translator) findBuilder(c types.ServiceConfig) (types.ServiceConfig, bool) {
	if c.Build != nil {
		return c, true
	}
	same := func(ref string) bool {
		return strings.TrimSuffix(ref, ":latest") == strings.TrimSuffix(c.Image, ":latest")
	}
	for _, name := range sortedKeys(t.all) {
		if o := t.all[name]; o.Build != nil && (same(cmp.Or(o.Image, t.project.Name+"-"+name)) || slices.ContainsFunc(o.Build.Tags, same)) {
			return o, true
		}
	}
	return c, false
}

// translateBuild returns nil if nothing can be built.
func (t *translator) translateBuild(c types.ServiceConfig) *Build {
	in, at := c.Build, key{"services", c.Name, "build"}
	b := &Build{
		Context: showPath(in.Context), Dockerfile: showPath(resolvePath(in.Context, cmp.Or(in.Dockerfile, "Dockerfile"))),
		Target: in.Target, NoCache: in.NoCache, Pull: in.Pull,
		Args: in.Args.Resolve(t.project.Environment.Resolve).ToMapping(), Secrets: map[string][]byte{},
	}
	needed := b.Dockerfile
	if in.DockerfileInline != "" {
		b.Inline, b.Dockerfile, needed = []byte(in.DockerfileInline), at.with("dockerfile_inline").String(), b.Context
	}
	problem := ""
	if !filepath.IsAbs(in.Context) {
		problem = "the context is not a local folder"
	} else if _, err := os.Stat(needed); err != nil {
		problem = "cannot find " + needed
	}
	switch {
	case problem == "":
	case c.Image != "" && !t.options.Build && c.PullPolicy != types.PullPolicyBuild:
		t.addFinding(Warning, at, "%s, so %s is pulled", problem, c.Image)
		return nil
	default:
		t.addFinding(Refusal, at, "%s; check out the sources and name their folder", problem)
		return nil
	}
	for _, ref := range in.Secrets {
		if value, ok := t.readObject(key{"secrets", ref.Source}, types.FileObjectConfig(t.secrets[ref.Source]), maxFileBytes); ok {
			b.Secrets[path.Base(cmp.Or(ref.Target, ref.Source))] = value
		}
	}
	return b
}
