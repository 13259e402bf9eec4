package image

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
)

// Pull imports an image from a registry, using the logins of docker login or podman login. An empty
// mode means PullMissing.
func (im *Importer) Pull(ctx context.Context, ref string, mode PullMode) (*Image, error) {
	parsed, err := name.ParseReference(ref)
	if err != nil {
		return nil, invalidf("%.200q is not an image name such as node:22 or ghcr.io/owner/app:1.0", ref)
	}
	img, err := im.pullImage(ctx, parsed, cmp.Or(mode, PullMissing))
	return img, wrapWithName(ctx, ref, err)
}

func (im *Importer) pullImage(ctx context.Context, ref name.Reference, mode PullMode) (*Image, error) {
	if mode != PullMissing && mode != PullAlways && mode != PullNever {
		return nil, fmt.Errorf("unknown pull policy %q; use missing, always or never", mode)
	}
	_, pinned := ref.(name.Digest)
	if known, ok := im.loadRecord(im.nameKey(ref)); ok && (pinned || mode != PullAlways) {
		return known.makeImage(ref)
	}
	if mode == PullNever {
		return nil, fmt.Errorf("%w on this machine, and the pull policy is never", ErrNotFound)
	}
	reg, err := im.openRegistry(ctx, ref.Context())
	if err != nil {
		return nil, err
	}
	defer reg.transport.close()
	var r cacheRecord
	var top []byte
	var known bool
	lookUp := func(digest string) bool {
		r, known = im.loadRecord(im.nameKey(ref.Context().Digest(digest)))
		return known
	}
	err = reg.logIn(ctx, func() (err error) {
		if !pinned {
			if digest, err := reg.resolveTag(ctx, ref.Identifier()); err != nil || lookUp(digest) {
				return err
			}
		}
		top, err = reg.fetchManifest(ctx, ref.Identifier())
		return err
	})
	if err != nil {
		return nil, err
	}
	if !known && !lookUp(digestOf(top)) {
		if r, err = im.downloadImage(ctx, reg, top); err != nil {
			return nil, err
		}
		if err := im.writeCache(im.nameKey(ref.Context().Digest(r.Digest)), r); err != nil {
			return nil, err
		}
	}
	if err := im.writeCache(im.nameKey(ref), r); err != nil {
		return nil, err
	}
	return r.makeImage(ref)
}

func (im *Importer) downloadImage(ctx context.Context, reg *registry, top []byte) (cacheRecord, error) {
	src, err := im.resolveManifest(ctx, reg, top)
	if err != nil {
		return cacheRecord{}, err
	}
	kept := im.keepLayers(src.layers)
	img, err := im.importImage(ctx, src)
	if err := errors.Join(err, kept.finish(err)); err != nil {
		return cacheRecord{}, err
	}
	return cacheRecord{Layers: img.Layers, Digest: digestOf(top), Config: src.config}, nil
}

func (im *Importer) nameKey(ref name.Reference) string { return "name " + im.arch() + " " + ref.Name() }

// makeImage uses one name for all spellings of a reference, so that they produce the same pack.
func (r cacheRecord) makeImage(ref name.Reference) (*Image, error) {
	var c configFile
	if err := json.Unmarshal(r.Config, &c); err != nil {
		return nil, err
	}
	full := normalizeHost(ref.Context().RegistryStr()) + "/" + ref.Context().RepositoryStr()
	if tag, ok := ref.(name.Tag); ok {
		full += ":" + tag.TagStr()
	}
	return &Image{Name: full + "@" + r.Digest, Config: c.Config, Layers: r.Layers}, nil
}

func normalizeHost(host string) string {
	if host = strings.ToLower(host); host == name.DefaultRegistry || host == "registry-1.docker.io" {
		return "docker.io"
	}
	return host
}

// chooseRepository returns the mirror's repository if there is a mirror, or else repo. A mirror is
// HOST[:PORT][/PREFIX], with http:// before it if it has no TLS.
func (im *Importer) chooseRepository(repo name.Repository) (_ name.Repository, plain bool, _ error) {
	host := repo.RegistryStr()
	mirror := cmp.Or(im.Mirrors[normalizeHost(host)], im.Mirrors[host], im.Mirrors["*"])
	if mirror == "" {
		return repo, false, nil
	}
	address, plain := strings.CutPrefix(strings.TrimPrefix(mirror, "https://"), "http://")
	address, prefix, _ := strings.Cut(address, "/")
	reg, err := name.NewRegistry(address, name.StrictValidation)
	if err != nil {
		return repo, false, fmt.Errorf("the mirror of %s is not an address such as mirror.example.org:5000", normalizeHost(host))
	}
	return reg.Repo(prefix, repo.RepositoryStr()), plain, nil
}
