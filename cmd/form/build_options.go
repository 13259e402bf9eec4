package main

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

func addBuildFlags(f *pflag.FlagSet, o *packer.Request) {
	f.StringVarP(&o.File, "file", "f", "", "the Formfile or Dockerfile (default DIR/Formfile, else DIR/Dockerfile)")
	f.BoolVar(&o.NoCache, "no-cache", false, "run every build step again, with the newest packages; updates Formfile.lock")
	f.BoolVarP(&o.Verbose, "verbose", "v", false, "show the output of the build steps")
	f.StringVar(&o.Pull, "pull", "", "when to pull from the registry: always, missing or never (default: always for an IMAGE, missing for a FROM)")
	f.StringVar(&o.Target, "target", "", "the stage of the Dockerfile to build (default: the last)")
	f.StringArrayVar(&o.BuildArgs, "build-arg", nil, "set an ARG of the Dockerfile: K=V, or K to use the value from the environment (repeatable)")
	f.StringArrayVar(&o.BuildSecrets, "build-secret", nil,
		"id=ID,src=FILE or id=ID,env=NAME: a secret for RUN --mount=type=secret, kept out of the pack (repeatable)")
	addPlatformFlag(f, &o.Site.Platform)
	for flag, usage := range map[string]string{
		"memory":       "memory `SIZE`, such as 1G (default: the Formfile's, else 512M)",
		"cpus":         "number `N` of virtual CPUs (default: the Formfile's, else 1)",
		"disk":         "disk `SIZE` (default: the Formfile's, else 5G)",
		"expose":       "`PORT`[/udp] that other instances may reach (repeatable)",
		"public":       "`PORT`[/udp] that anyone may reach through ingress nodes (repeatable)",
		"volume":       "`PATH`[:SIZE]: a folder that no release touches (default 5G); PATH:off gives one up, and keeps its data aside (repeatable)",
		"ephemeral":    "give up the files that the app writes, at each update or move; --ephemeral=`PATH` gives up only those, at each update (repeatable)",
		"command":      "`WORDS` that replace the CMD of an image, or the ENTRYPOINT of a Formfile",
		"entrypoint":   "`WORDS` that replace the ENTRYPOINT of an image, and drop its CMD",
		"confidential": "hide the guest from its host; the `MODE` locked, as in --confidential=locked, shuts its owner out too",
	} {
		f.Func(flag, usage, func(value string) error { return o.Overrides.Add(flag, value) })
	}
	f.Lookup("confidential").NoOptDefVal = storerun.ConfidentialOn
	f.Lookup("ephemeral").NoOptDefVal = storerun.WholeDisk
}

func addPlatformFlag(f *pflag.FlagSet, platform *string) {
	f.StringVar(platform, "platform", "", "build and pull for linux/amd64 or linux/arm64 (default: that of the swarm's nodes)")
}

// completeRequest adds the source, and this process's input and environment, to the flags of a build.
func (a *app) completeRequest(r packer.Request, source string) (packer.Request, error) {
	if source == "-" && cli.IsTerminal(a.stdin) {
		return r, usererr.Errorf(api.ExitUsage, "- reads an image from standard input, which is a terminal").
			Hint("for example: docker save web | {form %s -}", commandWords(a.command))
	}
	r.Source, r.Stdin, r.Env = source, a.stdin, map[string]string{}
	for _, kv := range os.Environ() {
		k, v, _ := strings.Cut(kv, "=")
		r.Env[k] = v
	}
	return r, nil
}

// packer returns a Packer for s. It connects only when it needs the swarm. trust names publishers of
// bases in addition to those of the kit and the ticket.
func (a *app) packer(s *store.Store, trust ...string) *packer.Packer {
	return &packer.Packer{
		Store: s, CacheDir: a.kitDir().Cache, Key: a.openKey, Swarm: baseSource{a, s, trust},
		Release: download.Own(a.getenv, a.kitDir().Cache), Nodes: buildNodes{a}, NoLocalBuilder: a.getenv(packer.OnNodeVariable) != "",
		Mirrors: a.getenv(packer.MirrorsVariable), Insecure: a.getenv(packer.InsecureVariable), Logger: a.logger(),
	}
}

// buildNodes is the packer.Nodes of form. It connects at the first call.
type buildNodes struct{ a *app }

func (n buildNodes) Arch(ctx context.Context, site packer.Site) (string, error) {
	c, err := n.a.connect(ctx)
	if err != nil {
		n.a.failedConnect = err
		return "", err
	}
	return tasks.Builders{Client: c}.Arch(ctx, site)
}

func (n buildNodes) StartBuilder(ctx context.Context, site packer.Site, base cid.Cid) (*nodebuild.Machine, error) {
	c, err := n.a.connect(ctx)
	if err != nil {
		return nil, err
	}
	return tasks.Builders{Client: c}.StartBuilder(ctx, site, base)
}

var dockerSecret = regexp.MustCompile(`^((type|src|source|env)=.*,)?id=`)

// checkSecretFlags refuses a --secret of form ship that is meant for the build, or that would read
// standard input when the image arrives there.
func checkSecretFlags(arg string, o secretFlags) error {
	if arg == "-" && o.sitePassword == "-" {
		return usererr.Errorf(api.ExitUsage, "standard input cannot carry both the image and the password").Hint("read it from a file: --site-password password.txt")
	}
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
