package ship

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/internal/lists"
)

// The entries of appspec.Spec.Build start with these words.
const (
	builtFile   = "file="   // relative to the folder, or farFile
	builtTarget = "target=" // a stage
	builtArg    = "arg="    // a name; its value may be secret, and is stored nowhere
)

// farFile stands for a file whose path would tell how a machine is laid out.
const farFile = "?"

// shippedFolder is what PrepareBuild adds to a request. It is zero unless a folder is built.
type shippedFolder struct {
	origin *origin
	flags  []string // the next appspec.Spec.Build
	name   string   // of the instance whose flags the build has taken, or ""
}

// PrepareBuild precedes the build of a request's Draft. If the source is a folder, it notes the origin, and gives the
// build the -f and --target of the instance's earlier ships. It refuses a build that lacks one of their arguments.
// It calls connect only for a folder.
func PrepareBuild(ctx context.Context, connect func(context.Context) (*client.Client, error), r *Request, build *packer.Request) error {
	folder, isFolder := packer.FindFolder(*build)
	if !isFolder || build.Generated {
		return nil
	}
	c, err := connect(ctx)
	var spec appspec.Spec
	if err == nil {
		spec, build.SecretValues, err = findBuiltInstance(ctx, c, *r, folder.Name)
	}
	if err != nil {
		return cmp.Or(packer.CheckSource(*build), err)
	}
	if r.folder.origin, err = readFolderOrigin(ctx, c, folder); err != nil {
		return err
	}
	earlier, err := openOrigin(c, spec)
	if err != nil {
		return err
	}
	file := describeFile(folder, *build)
	// The plan refuses another app, whose build must not fail on these flags first.
	if !r.Reset && len(spec.Build) > 0 && (r.namesInstance() || r.folder.origin.continues(earlier)) {
		if folder, file, err = keepBuildFlags(ctx, spec, folder, build); err != nil {
			return err
		}
		r.folder.name = spec.Name
		if r.folder.origin, err = readFolderOrigin(ctx, c, folder); err != nil { // with the file that builds it
			return err
		}
	}
	args := lists.Map(build.ListSetArgs(), func(name string) string { return builtArg + name })
	flags := slices.DeleteFunc(append(args, builtFile+file, builtTarget+build.Target), func(e string) bool { return e == builtFile || e == builtTarget })
	r.folder.flags = slices.Compact(slices.Sorted(slices.Values(flags)))
	return nil
}

// PrepareBuildOn is PrepareBuild for a caller that is connected.
func PrepareBuildOn(ctx context.Context, c *client.Client, r *Request, build *packer.Request) error {
	return PrepareBuild(ctx, func(context.Context) (*client.Client, error) { return c, nil }, r, build)
}

// minSecretValue keeps values such as "true" from making credentials of ordinary files.
const minSecretValue = 8

// findBuiltInstance also returns the values of its secrets. A limited key gets none.
func findBuiltInstance(ctx context.Context, c *client.Client, r Request, packName string) (spec appspec.Spec, secrets [][]byte, err error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return spec, nil, err
	}
	key, err := c.Key()
	if err != nil {
		return spec, nil, err
	}
	spec, err = findUpdateTarget(au.Instances(), r.Instance, cmp.Or(r.Name, packName))
	for _, s := range au.Secrets(spec.ID) {
		if frame, notOwner := seal.Open(key, s.Box, s.Sum); notOwner == nil && len(frame.Value()) >= minSecretValue {
			secrets = append(secrets, frame.Value())
		}
	}
	return spec, secrets, err
}

// describeFile returns the value of builtFile for a request's own -f, or "".
func describeFile(f packer.Folder, build packer.Request) string {
	if !f.IsFileNamed {
		return ""
	}
	rel, err := filepath.Rel(f.Dir, f.File)
	if err != nil || !filepath.IsLocal(rel) && (filepath.IsAbs(build.File) || filepath.IsAbs(build.Source)) {
		return farFile
	}
	return filepath.ToSlash(rel)
}

func listBuilt(spec appspec.Spec, kind string) (values []string) {
	for _, entry := range spec.Build {
		if value, ok := strings.CutPrefix(entry, kind); ok {
			values = append(values, value)
		}
	}
	return values
}

const resetHint = "or add --reset, which also drops --memory, --volume and the other flags of earlier ships"

// keepBuildFlags completes a build with the flags of an instance. It returns the folder and the builtFile that result.
func keepBuildFlags(ctx context.Context, spec appspec.Spec, folder packer.Folder, build *packer.Request) (_ packer.Folder, file string, err error) {
	var kept []string
	file = describeFile(folder, *build)
	if earlier := cmp.Or(listBuilt(spec, builtFile)...); earlier != "" && build.File == "" && isFolder(build.Source) {
		if earlier == farFile {
			return folder, "", usererr.Errorf(api.ExitUsage, "%s was built with -f and a file outside its folder; nothing was changed", spec.Name).
				Hint("name that file again with -f").Hint(resetHint)
		}
		file, build.File = earlier, filepath.Join(build.Source, earlier)
		var found bool
		if folder, found = packer.FindFolder(*build); !found {
			return folder, "", usererr.Errorf(api.ExitUsage, "%s was built with -f %s; nothing was changed: %w", spec.Name, earlier, packer.CheckSource(*build)).
				Hint("to build with another file, name it with -f").Hint(resetHint)
		}
		kept = append(kept, "-f "+phrase.ShellWord(build.File))
	}
	if target := cmp.Or(listBuilt(spec, builtTarget)...); target != "" && build.Target == "" && folder.Dockerfile != "" {
		build.Target, kept = target, append(kept, "--target "+phrase.ShellWord(target))
	}
	if err := refuseMissingArgs(spec, folder, *build); err != nil {
		return folder, "", err
	}
	if len(kept) > 0 {
		progress.Note(ctx, client.KindSettings, "%s is built with the flags of earlier ships: %s\nhint: --reset drops them", spec.Name, strings.Join(kept, " "))
	}
	return folder, file, nil
}

func isFolder(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

func refuseMissingArgs(spec appspec.Spec, folder packer.Folder, build packer.Request) error {
	var missing []string
	for _, name := range appinfo.MissingFrom(listBuilt(spec, builtArg), build.ListSetArgs()) {
		if isUsed, err := folder.MentionsArg(name); err != nil {
			return err
		} else if isUsed {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s was built with --build-arg %s, and form stores no such value; nothing was changed",
		spec.Name, strings.Join(missing, ", ")).
		Hint("give it again: %s", lists.Join(missing, " ", func(name string) string { return "--build-arg " + name + "=VALUE" })).Hint(resetHint)
}

// recordSource writes the origin and the flags of the build into a spec.
func (p *Plan) recordSource(s *appspec.Spec) {
	if r := p.request; r.folder.origin != nil || r.Reset {
		s.Build = r.folder.flags
	}
	s.Origin = cmp.Or(p.origin, s.Origin)
}
