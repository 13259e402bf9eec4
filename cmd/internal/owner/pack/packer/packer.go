// Package packer makes a pack from a folder, a Formfile, a Dockerfile or a container image.
//
// A Packer writes only to its store and its cache. It asks the swarm for bases, and for a builder if
// this machine cannot build. It prints nothing: events go to the observer in the context (see package
// progress). A program that builds must call SandboxMain.
package packer

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"io/fs"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// Packer makes packs. It is safe for concurrent use. All fields are required, unless they say
// otherwise, and must not change after the first call.
type Packer struct {
	Store    *store.Store
	CacheDir string                             // for build steps and the lists of images' layers
	Key      func() (ed25519.PrivateKey, error) // signs the packs
	Swarm    Swarm
	Release  *download.Release // optional: supplies the bases that the swarm lacks
	Mirrors  string            // optional: the value of MirrorsVariable
	Insecure string            // optional: the value of InsecureVariable
	Logger   *slog.Logger      // optional
	Nodes    Nodes             // optional: without it, only this machine builds
	// NoLocalBuilder leaves all steps and layers to a node, as on a Mac without mksquashfs.
	NoLocalBuilder bool

	secretFiles  []fs.FileInfo  // set by WithSecretFiles
	secretValues [][]byte       // see Request.SecretValues
	site         *site          // set by At
	rebuilt      *rootnode.Root // set by Rebuild: the pack under test
}

// Swarm supplies the bases that the store lacks.
type Swarm interface {
	// Bases lists the published bases. Trusted is set if the user trusts the publisher.
	Bases(context.Context) ([]api.Base, error)
	// OwnBases returns the bases of that name under the packs that the user has signed and runs.
	OwnBases(ctx context.Context, name string) ([]cid.Cid, error)
	// FetchPack downloads a pack or a base into the Packer's store.
	FetchPack(context.Context, cid.Cid) error
	// Explain returns the text, hints and exit code for an error of the other methods.
	Explain(error) (text string, hints []advice.Text, code int)
}

// The kinds of a Packer's events.
const (
	KindBase        progress.Kind = "base"        // a base is fetched or built
	KindImage       progress.Kind = "image"       // an image is pulled or read
	KindBuild       progress.Kind = "build"       // the steps of a build, with their output and warnings
	KindSettings    progress.Kind = "settings"    // a setting of an image or a pack is dropped
	KindCredentials progress.Kind = "credentials" // a pack seems to contain a credential
	KindSource      progress.Kind = "source"      // a name could also mean something else
	KindLock        progress.Kind = "lock"        // Formfile.lock was written, or is old
	KindPrune       progress.Kind = "prune"       // space was freed
)

func (p *Packer) logger() *slog.Logger { return cmp.Or(p.Logger, slog.New(slog.DiscardHandler)) }

// StepCache returns the folder of the cached build steps.
func (p *Packer) StepCache() string { return filepath.Join(p.CacheDir, "build") }

// emitDiagnostic emits a warning of a build that names its file and line.
func emitDiagnostic(ctx context.Context, text string) {
	progress.Emit(ctx, progress.Event{Type: progress.TypeDiagnostic, Kind: KindBuild, Text: text})
}

// Prune forgets the images whose layers the store no longer has, and removes the cached build steps
// that no build has used since the given time.
func (p *Packer) Prune(ctx context.Context, since time.Time) error {
	im, err := p.newImporter()
	if err != nil {
		return err
	}
	if _, err := im.Prune(); err != nil {
		return err
	}
	if err := nodebuild.Prune(p.nodeCaches(), since); err != nil {
		return err
	}
	return p.pruneSteps(ctx, since)
}
