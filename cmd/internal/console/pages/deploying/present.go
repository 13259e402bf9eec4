package deploying

import (
	"context"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/store"
)

// Present is what a new release of an app starts from.
type Present struct {
	Name     string    `json:"name"`
	Kind     string    `json:"kind"`    // of the source that it came from: image, folder or compose
	Image    string    `json:"image"`   // without its digest, unless it has no tag; "" if the pack is not from an image
	Project  string    `json:"project"` // of a compose service; one file can serve several projects
	Pack     string    `json:"pack"`
	Settings []Setting `json:"settings"` // with only Before
}

func readPresent(ctx context.Context, c *client.Client, r AppRequest) (Present, error) {
	ref, err := client.ParseWholeRef(r.App)
	if err != nil {
		return Present{}, err
	}
	i, _, err := c.Find(ctx, ref)
	if err != nil {
		return Present{}, err
	}
	var now release
	if now.Spec, err = c.VerifiedSpec(ctx, i.ID); err != nil {
		return Present{}, err
	}
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		now.root, err = c.ReadPackRoot(ctx, s, now.Pack)
		return err
	})
	if err != nil {
		return Present{}, err
	}
	p := Present{Name: i.Name, Project: now.Env[client.ProjectVariable], Pack: now.Pack, Settings: pairUp(now.listMain(hostNamer(ctx, c)), nil)}
	p.Settings = slices.DeleteFunc(p.Settings, func(s Setting) bool { return s.Before == "" })
	if now.root != nil {
		p.Image = imageToType(now.root.Run.Image)
	}
	switch {
	case p.Project != "":
		p.Kind = "compose"
	case p.Image != "":
		p.Kind = "image"
	default:
		p.Kind = "folder"
	}
	return p, nil
}

// imageToType returns the name by which a user has asked for an image. Only one from a registry has a digest.
func imageToType(shown string) string {
	shown = strings.TrimPrefix(shown, "docker.io/library/")
	name, _, hasDigest := strings.Cut(shown, "@")
	switch {
	case !hasDigest:
		return ""
	case strings.Contains(path.Base(name), ":"):
		return name
	}
	return shown
}
