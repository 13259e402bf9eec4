package packer

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// Request says what to make a pack from. Its fields match the flags of form pack build.
// Relative paths start at the working directory.
type Request struct {
	Source    string // a folder, a Dockerfile, an image file, an image's name, or "-" for Stdin
	File      string // the Formfile or Dockerfile of a folder; "" means the usual names
	Name      string // of the pack; "" means the Formfile's, the image's or the folder's
	Pull      string // always, missing or never; "" means always for Source, and missing for FROM
	Target    string // the stage of a Dockerfile; "" means the last
	NoCache   bool   // run every step again; INSTALL takes the newest packages, and updates the lock
	Verbose   bool   // also emit the output of the build steps
	Generated bool   // a program wrote the Formfile, so its warnings are of no use to the user
	Overrides Overrides
	Site      Site // Build and Draft add what the source says

	// BuildArgs and BuildSecrets are written as for docker build --build-arg and --secret. They may
	// name variables of Env.
	BuildArgs, BuildSecrets []string
	Env                     map[string]string

	// SecretFiles have given the app its secrets; see Packer.WithSecretFiles.
	SecretFiles []string
	// SecretValues are those that the app has. A file with only such a value is a credential too.
	SecretValues [][]byte

	Stdin io.Reader
}

// buildInput is the validated source of a pack, with the flags of its build.
type buildInput struct {
	source       packSource
	site         Site
	name         string // of an image's pack; "" means the source's default name
	pull         image.PullMode
	target       string
	args         map[string]string
	secrets      map[string][]byte
	secretFiles  []string
	secretValues [][]byte
	noCache      bool
	verbose      bool
	stdin        io.Reader
	ships        bool // an instance gets the pack at once

	// For a Formfile only:
	dir       string // absolute
	formfile  string // absolute
	text      []byte
	file      *formfile.File
	from      packSource       // the file that FROM names, if it names one
	layers    []rootnode.Entry // of the image that FROM names
	generated bool             // nobody keeps the Formfile, so it gets no lock file
}

// inContext returns the Formfile's path relative to the build context.
func (in buildInput) inContext() string {
	rel, err := filepath.Rel(in.dir, in.formfile)
	if err != nil {
		return in.formfile // outside the context, so there is nothing to exclude
	}
	return rel
}

// readContext validates everything that can be validated before the build.
func readContext(r Request) (in buildInput, err error) {
	in.name, in.noCache, in.verbose, in.target, in.stdin = r.Name, r.NoCache, r.Verbose, r.Target, r.Stdin
	if in.source, err = findSource(r.Source, r.File); err != nil {
		return in, err
	}
	in.pull = image.PullMissing
	switch in.source.kind {
	case sourceRegistry:
		in.pull = pullIfReachable
	case sourceFormfile:
		if err := in.loadFormfile(); err != nil {
			return in, err
		}
		if in.generated = r.Generated; in.generated {
			in.file.Warnings = nil
		}
	}
	dockerfile := in.source.kind == sourceDockerfile || in.from.kind == sourceDockerfile
	if err := r.refuseUnused(in.source.name, dockerfile, in.source.dir != ""); err != nil {
		return in, err
	}
	in.site = r.Site
	in.site.Confidential = r.Site.Confidential || r.Overrides.Has("confidential") || in.file != nil && in.file.Confidential != ""
	if in.pull, err = readPullMode(r.Pull, in.pull); err != nil {
		return in, err
	}
	if in.args, err = readBuildArgs(r.BuildArgs, r.Env); err != nil {
		return in, err
	}
	in.secretFiles, in.secretValues = slices.Clone(r.SecretFiles), r.SecretValues
	for _, arg := range r.BuildSecrets {
		_, file, _, _ := parseBuildSecret(arg, r.Env) // readBuildSecrets reports a wrong one
		in.secretFiles = append(in.secretFiles, file)
	}
	if in.secrets, err = readBuildSecrets(r.BuildSecrets, r.Env); err != nil || !dockerfile {
		return in, err
	}
	return in, checkDockerfile(cmp.Or(in.from.name, in.source.name))
}

func (r Request) refuseUnused(source string, dockerfile, hasSteps bool) error {
	switch {
	case !dockerfile && (r.Target != "" || len(r.BuildArgs) > 0):
		return usererr.Errorf(api.ExitUsage, "--build-arg and --target need a Dockerfile, but %s does not use one", source).
			Hint("omit them, or name the Dockerfile: -f Dockerfile")
	case !hasSteps && len(r.BuildSecrets) > 0:
		return usererr.Errorf(api.ExitUsage, "%s is already built, so no step can use a build secret", source).
			Hint("to give a secret to the running instance: {form ship --secret token=token.txt}")
	}
	return nil
}

func (in *buildInput) loadFormfile() (err error) {
	if in.text, err = readFormfileText(in.source.name); err != nil {
		return err
	}
	if in.file, err = formfile.Parse(in.source.name, in.text); err != nil {
		return err
	}
	if in.from, err = findFromFile(in.source.dir, in.file); err != nil {
		return err
	}
	if in.dir, err = filepath.Abs(in.source.dir); err != nil {
		return fmt.Errorf("build: %w", err)
	}
	in.formfile, err = filepath.Abs(in.source.name)
	return err
}

func readPullMode(flag string, otherwise image.PullMode) (image.PullMode, error) {
	if flag == "" {
		return otherwise, nil
	}
	mode := image.PullMode(flag)
	if !slices.Contains([]image.PullMode{image.PullAlways, image.PullMissing, image.PullNever}, mode) {
		return "", usererr.Errorf(api.ExitUsage, "--pull: %q is not always, missing or never", flag).Hint("to look for a newer image: --pull always")
	}
	return mode, nil
}

// readBuildArgs parses --build-arg. As in Docker, a bare name that is not set in the environment
// leaves the ARG at its default.
func readBuildArgs(list []string, env map[string]string) (map[string]string, error) {
	args := map[string]string{}
	for _, arg := range list {
		name, value, set := strings.Cut(arg, "=")
		if name == "" {
			return nil, usererr.Errorf(api.ExitUsage, "--build-arg has no name").Hint("for example: --build-arg VERSION=1.2")
		}
		if !set {
			value, set = env[name]
		}
		if set {
			args[name] = value
		}
	}
	return args, nil
}

// maxBuildSecret limits the size of one build secret, as in BuildKit.
const maxBuildSecret = 500 << 10

func readBuildSecrets(list []string, env map[string]string) (map[string][]byte, error) {
	secrets := map[string][]byte{}
	for _, arg := range list {
		id, file, variable, ok := parseBuildSecret(arg, env)
		if !ok { // do not print the argument: it may be the secret
			return nil, usererr.Errorf(api.ExitUsage, "a build secret needs an id, and one file or variable to read it from").
				Hint("for example: --build-secret id=token,src=token.txt, or --build-secret id=token,env=TOKEN").
				Hint("to give a secret to the running instance: {form ship --secret token=token.txt}")
		}
		if _, twice := secrets[id]; twice {
			return nil, usererr.Errorf(api.ExitUsage, "build secret %s is given twice", id)
		}
		value, err := readBuildSecret(id, file, variable, env)
		if err != nil {
			return nil, err
		}
		if len(value) > maxBuildSecret {
			return nil, usererr.Errorf(api.ExitUsage, "build secret %s is larger than %s", id, phrase.Bytes(maxBuildSecret))
		}
		secrets[id] = value
	}
	return secrets, nil
}

// parseBuildSecret reads the argument of docker build --secret.
func parseBuildSecret(arg string, env map[string]string) (id, file, variable string, ok bool) {
	var kind string
	keys := map[string]*string{"id": &id, "src": &file, "source": &file, "env": &variable, "type": &kind}
	for field := range strings.SplitSeq(arg, ",") {
		key, value, _ := strings.Cut(field, "=")
		to := keys[key]
		if to == nil || *to != "" || value == "" {
			return "", "", "", false
		}
		*to = value
	}
	ok = id != "" && (file == "" || variable == "") && (kind == "" || kind == "env" || kind == "file" && variable == "")
	if _, set := env[id]; kind == "env" || variable != "" || kind == "" && file == "" && set {
		return id, "", cmp.Or(variable, file, id), ok
	}
	return id, cmp.Or(file, id), "", ok
}

func readBuildSecret(id, file, variable string, env map[string]string) ([]byte, error) {
	if variable != "" {
		value, set := env[variable]
		if !set {
			return nil, usererr.Errorf(api.ExitUsage, "build secret %s: its environment variable is not set", id).
				Hint("export the variable, and write its name without $")
		}
		return []byte(value), nil
	}
	value, err := ReadFileStart(file, maxBuildSecret+1)
	if err != nil {
		return nil, fmt.Errorf("build secret %s: %w", id, err)
	}
	return value, nil
}

// ReadFileStart returns at most the first n bytes of a file.
func ReadFileStart(name string, n int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, n))
}
