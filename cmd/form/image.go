package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"

	"github.com/distribution/reference"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// mirrorsVariable maps registries to their mirrors.
const mirrorsVariable = "FORM_REGISTRY_MIRRORS"

var mirrorEntry = regexp.MustCompile(`^([^\s=/]+)\s*=\s*([^\s=@]+)$`)

// parseMirrors parses comma-separated REGISTRY=MIRROR entries.
func parseMirrors(text string) (map[string]string, error) {
	mirrors := map[string]string{}
	for i, entry := range strings.Split(text, ",") {
		if entry = strings.TrimSpace(entry); entry == "" {
			continue
		}
		m := mirrorEntry.FindStringSubmatch(entry)
		if m == nil { // do not print the entry: it may contain a password
			return nil, usererr.Errorf(api.ExitUsage, "%s: entry %d is not of the form registry=mirror", mirrorsVariable, i+1).
				Hint("for example: %s='docker.io=mirror.example.org,*=127.0.0.1:5000'", mirrorsVariable)
		}
		mirrors[m[1]] = m[2]
	}
	return mirrors, nil
}

func (a *app) newImporter(s *store.Store) (*image.Importer, error) {
	mirrors, err := parseMirrors(a.getenv(mirrorsVariable))
	if err != nil {
		return nil, err
	}
	return &image.Importer{Store: s, CacheDir: filepath.Join(a.kitDir().Cache, "images"), Arch: runtime.GOARCH, Mirrors: mirrors}, nil
}

// importImage runs one import with a progress bar, and prints the name of the image.
func (a *app) importImage(ctx context.Context, s *store.Store, title string, read func(*image.Importer) (*image.Image, error)) (*image.Image, error) {
	im, err := a.newImporter(s)
	if err != nil {
		return nil, err
	}
	task := a.p.Start(title)
	im.Progress = func(_ string, done, total int64) { task.Progress(done, total) }
	img, err := read(im)
	task.Done()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	a.p.Note("using image %s", img.Name)
	return img, nil
}

// pullImage imports an image of a registry. Its error has an exit code and hints.
func (a *app) pullImage(ctx context.Context, s *store.Store, ref string, policy image.PullPolicy) (*image.Image, error) {
	img, err := a.importImage(ctx, s, "pulling "+ref, func(im *image.Importer) (*image.Image, error) {
		img, err := im.Pull(ctx, ref, policy)
		if policy != image.PullAlways || !errors.Is(err, image.ErrUnreachable) {
			return img, err
		}
		known, cacheErr := im.Pull(ctx, ref, image.PullNever)
		if cacheErr != nil {
			return nil, err // the registry's error is the useful one
		}
		a.p.Warn("%v; using the copy that was pulled earlier", err)
		return known, nil
	})
	return img, explainPull(err, ref, policy)
}

func explainPull(err error, ref string, policy image.PullPolicy) error {
	login := "docker login"
	if named, err := reference.ParseNormalizedNamed(ref); err == nil {
		login += " " + reference.Domain(named)
	}
	switch {
	case errors.Is(err, image.ErrNotFound) && policy == image.PullNever:
		return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to pull it from the registry, add --pull missing")
	case errors.Is(err, image.ErrNotFound):
		return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("check the name and the tag").
			Hint("for an image that only your Docker has: docker save %s | form ship -", ref)
	case errors.Is(err, image.ErrDenied):
		return usererr.Errorf(api.ExitNotAllowed, "%w", err).Hint("log in: %s", login).
			Hint("check the name too: many registries refuse access to images that do not exist")
	case errors.As(err, &x509.UnknownAuthorityError{}):
		return usererr.Errorf(api.ExitUnreachable, "%w", err).Hint("if the registry uses a private certificate authority, set SSL_CERT_FILE to its certificate")
	case errors.Is(err, image.ErrRateLimit):
		return usererr.Errorf(api.ExitUnreachable, "%w", err).Hint("set %s to use a mirror", mirrorsVariable)
	case errors.Is(err, image.ErrUnreachable):
		return usererr.Errorf(api.ExitUnreachable, "%w", err).
			Hint("check the network; HTTPS_PROXY sets a proxy, and %s a mirror", mirrorsVariable)
	case errors.Is(err, image.ErrInvalid):
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("if other tools can pull it, check for a proxy that changes the registry's answers")
	}
	return err
}

// loadImage imports an image file or an OCI layout, or standard input for "-".
func (a *app) loadImage(ctx context.Context, s *store.Store, path string) (*image.Image, error) {
	img, err := a.importImage(ctx, s, "reading the image", func(im *image.Importer) (*image.Image, error) {
		if path == "-" {
			return im.Read(ctx, a.stdin)
		}
		return im.Load(ctx, path)
	})
	const hint = "write one image to a file, for example: docker save -o image.tar web:latest"
	switch {
	case errors.Is(err, image.ErrNotFound):
		return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint(hint)
	case errors.Is(err, image.ErrInvalid):
		return nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint(hint)
	}
	return img, err
}

// pruneImageCache forgets the images whose layers the store no longer has.
func (a *app) pruneImageCache(s *store.Store) error {
	im, err := a.newImporter(s)
	if err == nil {
		_, err = im.Prune()
	}
	return err
}

// putImagePack signs a pack that runs the image with cfg, on the default base's kernel.
func (a *app) putImagePack(ctx context.Context, s *store.Store, name string, img *image.Image, cfg store.RunConfig) (cid.Cid, error) {
	base, err := a.ensureBase(ctx, s, formfile.DefaultFrom)
	if err != nil {
		return cid.Undef, err
	}
	if cfg.Image == "" {
		cfg.Image = img.Name
	}
	return a.signPack(ctx, s, store.Root{Name: name, Base: base, Layers: img.Layers, Run: cfg})
}

// signPack stores a pack with this user as its author.
func (a *app) signPack(ctx context.Context, s *store.Store, root store.Root) (cid.Cid, error) {
	key, err := a.openKey()
	if err != nil {
		return cid.Undef, fmt.Errorf("sign pack %s: %w", root.Name, err)
	}
	return s.PutPack(ctx, root, key)
}
