package packer

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/distribution/reference"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
)

// MirrorsVariable is the environment variable that maps registries to their mirrors.
const MirrorsVariable = "FORM_REGISTRY_MIRRORS"

// InsecureVariable is the environment variable that lists the registries that need no TLS.
const InsecureVariable = "FORM_INSECURE_REGISTRIES"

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
			return nil, usererr.Errorf(api.ExitUsage, "%s: entry %d is not of the form registry=mirror", MirrorsVariable, i+1).
				Hint("for example: %s='docker.io=mirror.example.org,*=127.0.0.1:5000'", MirrorsVariable)
		}
		mirrors[m[1]] = m[2]
	}
	return mirrors, nil
}

func (p *Packer) newImporter() (*image.Importer, error) {
	mirrors, err := parseMirrors(p.Mirrors)
	if err != nil {
		return nil, err
	}
	insecure, err := image.ParseHostList(p.Insecure)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s: %w", InsecureVariable, err).
			Hint("for example: %s=registry.lan:5000,10.1.0.0/16", InsecureVariable)
	}
	return &image.Importer{Store: p.Store, CacheDir: filepath.Join(p.CacheDir, "images"), Arch: p.arch(), Mirrors: mirrors, Insecure: insecure}, nil
}

// newConverter returns an importer that can write layers. The images are read on this machine in any
// case, so no node needs the credentials of a registry.
func (p *Packer) newConverter() (*image.Importer, error) {
	im, err := p.newImporter()
	if err != nil {
		return nil, err
	}
	if im.Squash, err = p.LayerWriter(); im.Squash != nil {
		im.CacheDir = filepath.Join(p.nodeCache(), "images")
	}
	return im, err
}

// importImage runs one import as a step, and emits the name of the image.
func (p *Packer) importImage(ctx context.Context, title string, read func(*image.Importer) (*image.Image, error)) (*image.Image, error) {
	im, err := p.newConverter()
	if err != nil {
		return nil, err
	}
	task := progress.Start(ctx, KindImage, title)
	im.Progress = task.Progress
	im.Notify = func(text string) { progress.Note(ctx, KindImage, "%s", text) }
	img, err := read(im)
	task.Done()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, cmp.Or(findNoBuilder(err), err)
	}
	progress.Note(ctx, KindImage, "using image %s", img.Name)
	return img, nil
}

// pullIfReachable is the default for an image that is shipped as it is. Unlike image.PullAlways, it works offline.
const pullIfReachable image.PullMode = "if-reachable"

// PullImage imports an image of a registry. Its error has an exit code and hints.
func (p *Packer) PullImage(ctx context.Context, ref string, mode image.PullMode) (*image.Image, error) {
	if pinned, name := p.recordedImage(ref); pinned != "" {
		img, err := p.pullImage(ctx, pinned, mode)
		if err == nil {
			img.Name = name
		}
		return img, err
	}
	return p.pullImage(ctx, ref, mode)
}

func (p *Packer) pullImage(ctx context.Context, ref string, mode image.PullMode) (*image.Image, error) {
	img, err := p.importImage(ctx, "pulling "+ref, func(im *image.Importer) (*image.Image, error) {
		if mode != pullIfReachable {
			return im.Pull(ctx, ref, mode)
		}
		img, err := im.Pull(ctx, ref, image.PullAlways)
		if _, refused := errors.AsType[*image.InsecureError](err); refused || !errors.Is(err, image.ErrUnreachable) {
			return img, err
		}
		known, cacheErr := im.Pull(ctx, ref, image.PullNever)
		if cacheErr != nil {
			return nil, err // the registry's error is the useful one
		}
		progress.Warn(ctx, KindImage, "%v; using the copy that was pulled earlier", err)
		return known, nil
	})
	return img, explainPull(err, ref, mode)
}

func explainPull(err error, ref string, mode image.PullMode) error {
	login := "docker login"
	if named, err := reference.ParseNormalizedNamed(ref); err == nil {
		login += " " + reference.Domain(named)
	}
	const trust = "if you trust the network between here and there: export %s=%s"
	if e, ok := errors.AsType[*image.InsecureError](err); ok {
		return usererr.Errorf(api.ExitUnreachable, "%w", err).Hint(trust, InsecureVariable, phrase.ShellWord(e.Host))
	}
	if e, ok := errors.AsType[*image.CertificateError](err); ok {
		explained := usererr.Errorf(api.ExitUnreachable, "%w", err)
		if errors.As(err, &x509.UnknownAuthorityError{}) {
			explained.Hint("save the certificate of its authority as ~/.config/containers/certs.d/%s/ca.crt, or name that file in SSL_CERT_FILE", e.Host)
		} else {
			explained.Hint("check this computer's clock, and the names and dates in the certificate")
		}
		return explained.Hint(trust, InsecureVariable, phrase.ShellWord(e.Host))
	}
	switch {
	case errors.Is(err, image.ErrNotFound) && mode == image.PullNever:
		return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to pull it from the registry, add --pull missing")
	case errors.Is(err, image.ErrNotFound):
		return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("check the name and the tag").
			Hint("for an image that only your Docker has: docker save %s | {form ship -}", ref)
	case errors.Is(err, image.ErrDenied):
		return usererr.Errorf(api.ExitNotAllowed, "%w", err).Hint("log in: %s", login).
			Hint("check the name too: many registries refuse access to images that do not exist")
	case errors.Is(err, image.ErrRateLimit):
		return usererr.Errorf(api.ExitUnreachable, "%w", err).Hint("set %s to use a mirror", MirrorsVariable)
	case errors.Is(err, image.ErrUnreachable):
		return usererr.Errorf(api.ExitUnreachable, "%w", err).
			Hint("check the network; HTTPS_PROXY sets a proxy, and %s a mirror", MirrorsVariable).
			Hint("a registry without TLS must be listed in %s", InsecureVariable)
	case errors.Is(err, image.ErrPlatform): // its text says what to do
		return usererr.Errorf(api.ExitUsage, "%w", err)
	case errors.Is(err, image.ErrInvalid):
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("if other tools can pull it, check for a proxy that changes the registry's answers")
	}
	return err
}

// loadImage imports an image file or an OCI layout, or standard input for "-".
func (p *Packer) loadImage(ctx context.Context, path string, stdin io.Reader) (*image.Image, error) {
	img, err := p.importImage(ctx, "reading the image", func(im *image.Importer) (*image.Image, error) {
		if path == "-" {
			return im.Read(ctx, cmp.Or[io.Reader](stdin, strings.NewReader("")))
		}
		return im.Load(ctx, path)
	})
	if e, ok := errors.AsType[*image.ChoiceError](err); ok && len(e.Tags) > 0 && path != "-" {
		file, _ := image.SplitTag(path)
		return nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint("choose one by its tag, as in %s", phrase.ShellWord(fmt.Sprintf("%s:%.200s", file, e.Tags[0])))
	}
	const hint = "write one image to a file, for example: docker save -o image.tar web:latest"
	switch {
	case errors.Is(err, image.ErrNotFound):
		return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint(hint)
	case errors.Is(err, image.ErrInvalid):
		return nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint(hint)
	}
	return img, err
}

// readImageConfig returns an image's run configuration, with command in place of its own if command
// is set. The notes name the settings that Formation does not support.
func readImageConfig(img image.Image, command []string) (cfg rootnode.RunConfig, notes []string, err error) {
	if len(command) > 0 {
		img.Config.Entrypoint, img.Config.Cmd = command, nil
	}
	if cfg, notes, err = img.RunConfig(); err != nil {
		return cfg, nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint("correct the setting in a Dockerfile that starts FROM this image")
	}
	return cfg, notes, nil
}

// noteImageConfig calls readImageConfig and emits the notes.
func noteImageConfig(ctx context.Context, img *image.Image, command []string) (rootnode.RunConfig, error) {
	cfg, notes, err := readImageConfig(*img, command)
	for _, note := range notes {
		progress.Note(ctx, KindSettings, "%s", note)
	}
	return cfg, err
}

// AddFiles returns an image with copies of local files on top of img.
func (p *Packer) AddFiles(ctx context.Context, img *image.Image, files []image.File) (*image.Image, error) {
	im, err := p.newConverter()
	if err != nil {
		return nil, err
	}
	return im.AddFiles(ctx, img, files)
}
