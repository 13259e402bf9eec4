package deploying

import (
	"context"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
)

// Present is what a new release of an app starts from.
type Present struct {
	Name     string    `json:"name"`
	Kind     string    `json:"kind"`    // of the source that it came from: image, folder or compose
	Image    string    `json:"image"`   // without its digest, unless it has no tag; "" if the pack is not from a registry
	Project  string    `json:"project"` // of a compose service; one file can serve several projects
	Pack     string    `json:"pack"`
	Undone   bool      `json:"undone"`   // the nodes have undone that release, and the previous one serves
	Settings []Setting `json:"settings"` // with only Before
}

func readPresent(ctx context.Context, c *client.Client, i api.Instance, _ route.AppRequest) (_ Present, err error) {
	var now release
	if now.Spec, err = c.VerifiedSpec(ctx, i.ID); err != nil {
		return Present{}, err
	}
	if err := now.readRoot(ctx, c); err != nil {
		return Present{}, err
	}
	p := Present{
		Name: i.Name, Project: now.Env[appinfo.ProjectVariable], Pack: now.Pack,
		Undone: appinfo.WhyUndone(i) != "", Settings: pairUp(now.listMain(hostNamer(ctx, c)), nil),
	}
	p.Settings = slices.DeleteFunc(p.Settings, func(s Setting) bool { return s.Before == "" })
	isImage := now.root != nil && strings.Contains(now.root.Run.Image, "@") // a Dockerfile has no digest
	if isImage {
		p.Image = imageToType(now.root.Run.Image)
	}
	switch {
	case p.Project != "":
		p.Kind = "compose"
	case isImage:
		p.Kind = "image"
	default:
		p.Kind = "folder"
	}
	return p, nil
}

// imageToType returns the name by which a user has asked a registry for an image. A pull records the registry, so a
// name without one is the tag in an image file. On Docker Hub, that tag may belong to a stranger.
func imageToType(shown string) string {
	if registry, _, hasPath := strings.Cut(shown, "/"); !hasPath || !strings.ContainsAny(registry, ".:") {
		return ""
	}
	shown = strings.TrimPrefix(shown, "docker.io/library/")
	if name, _, _ := strings.Cut(shown, "@"); strings.Contains(path.Base(name), ":") {
		return name
	}
	return shown
}
