package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/image"
)

// maxBuildSecret limits the size of one build secret, as in BuildKit.
const maxBuildSecret = 500 << 10

type buildOptions struct {
	file         string
	noCache      bool
	verbose      bool
	pull         string
	target       string
	buildArgs    []string
	buildSecrets []string
	overrides    overrides
	generated    bool // form wrote the Formfile itself, so its warnings are of no use to the user
}

func (o *buildOptions) addFlags(f *pflag.FlagSet) {
	f.StringVarP(&o.file, "file", "f", "", "the Formfile or Dockerfile (default DIR/Formfile, else DIR/Dockerfile)")
	f.BoolVar(&o.noCache, "no-cache", false, "run every build step again")
	f.BoolVarP(&o.verbose, "verbose", "v", false, "show the output of the build steps")
	f.StringVar(&o.pull, "pull", "", "when to pull from the registry: always, missing or never (default: always for an IMAGE, missing for a FROM)")
	f.StringVar(&o.target, "target", "", "the stage of the Dockerfile to build (default: the last)")
	f.StringArrayVar(&o.buildArgs, "build-arg", nil, "set an ARG of the Dockerfile: K=V, or K to use the value from the environment (repeatable)")
	f.StringArrayVar(&o.buildSecrets, "build-secret", nil, "id=ID,src=FILE or id=ID,env=NAME: a secret for RUN --mount=type=secret, kept out of the pack (repeatable)")
	o.overrides.addFlags(f)
}

func readPullPolicy(flag string, otherwise image.PullPolicy) (image.PullPolicy, error) {
	policy := cmp.Or(image.PullPolicy(flag), otherwise)
	if !slices.Contains([]image.PullPolicy{image.PullAlways, image.PullMissing, image.PullNever}, policy) {
		return "", usererr.Errorf(api.ExitUsage, "--pull: %q is not always, missing or never", flag).Hint("to look for a newer image: --pull always")
	}
	return policy, nil
}

// readBuildArgs parses --build-arg. As in Docker, a bare name that is not set in the environment
// leaves the ARG at its default.
func readBuildArgs(list []string) (map[string]string, error) {
	args := map[string]string{}
	for _, arg := range list {
		name, value, set := strings.Cut(arg, "=")
		if name == "" {
			return nil, usererr.Errorf(api.ExitUsage, "--build-arg has no name").Hint("for example: --build-arg VERSION=1.2")
		}
		if !set {
			value, set = os.LookupEnv(name)
		}
		if set {
			args[name] = value
		}
	}
	return args, nil
}

func readBuildSecrets(list []string) (map[string][]byte, error) {
	secrets := map[string][]byte{}
	for _, arg := range list {
		id, file, variable, ok := parseBuildSecret(arg)
		if !ok { // do not print the argument: it may be the secret
			return nil, usererr.Errorf(api.ExitUsage, "a build secret needs an id, and one file or variable to read it from").
				Hint("for example: --build-secret id=token,src=token.txt, or --build-secret id=token,env=TOKEN").
				Hint("to give a secret to the running instance: form ship --secret token=token.txt")
		}
		if _, twice := secrets[id]; twice {
			return nil, usererr.Errorf(api.ExitUsage, "build secret %s is given twice", id)
		}
		value, err := readBuildSecret(id, file, variable)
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
func parseBuildSecret(arg string) (id, file, variable string, ok bool) {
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
	if _, set := os.LookupEnv(id); kind == "env" || variable != "" || kind == "" && file == "" && set {
		return id, "", cmp.Or(variable, file, id), ok
	}
	return id, cmp.Or(file, id), "", ok
}

func readBuildSecret(id, file, variable string) ([]byte, error) {
	if variable != "" {
		value, set := os.LookupEnv(variable)
		if !set {
			return nil, usererr.Errorf(api.ExitUsage, "build secret %s: its environment variable is not set", id).
				Hint("export the variable, and write its name without $")
		}
		return []byte(value), nil
	}
	value, err := readFileStart(file, maxBuildSecret+1)
	if err != nil {
		return nil, fmt.Errorf("build secret %s: %w", id, err)
	}
	return value, nil
}

func readFileStart(name string, n int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, n))
}

var dockerSecret = regexp.MustCompile(`^((type|src|source|env)=.*,)?id=`)

// checkSecretFlags refuses a --secret of form ship that is meant for the build, or that would read
// standard input when the image arrives there.
func checkSecretFlags(arg string, o secretFlags) error {
	for _, flag := range slices.Concat(o.files, o.vars) {
		_, file, named := strings.Cut(flag, "=")
		if arg == "-" && (!named || file == "-") {
			return usererr.Errorf(api.ExitUsage, "standard input cannot carry both the image and a secret").
				Hint("read the secret from a file, as in --secret token=token.txt")
		}
		if _, err := os.Stat(file); err != nil && dockerSecret.MatchString(flag) {
			return usererr.Errorf(api.ExitUsage, "--secret of form ship gives a secret to the running instance, not to the build").
				Hint("for RUN --mount=type=secret, use --build-secret instead")
		}
	}
	return nil
}
