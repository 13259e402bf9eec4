package packer

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/internal/gitcmd"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
)

// refuseCredentials fails if find reports a credential that git does not track. A build that left the file out would
// start the app without its settings. It runs before any file goes to a builder.
func (p *Packer) refuseCredentials(ctx context.Context, dir string, find func(build.KnownFiles) (build.Credentials, error)) error {
	if p.rebuilt != nil { // nobody gets that pack
		return nil
	}
	listed, err := gitcmd.Run(ctx, dir, "", "ls-files", "-z", "--recurse-submodules")
	if err != nil {
		p.logger().Debug("git tracks none of the context's files", "err", err)
	}
	tracked := map[string]bool{}
	for name := range strings.SplitSeq(listed, "\x00") {
		tracked[name] = true
	}
	found, err := find(build.KnownFiles{IsSource: func(name string) bool { return tracked[name] }, Secrets: p.secretFiles, Values: p.secretValues})
	if err != nil || len(found.Files) == 0 {
		return explainBuildError(ctx, err)
	}
	const maxShown = 8
	shown := strings.Join(lists.Map(found.Files[:min(len(found.Files), maxShown)], strconv.Quote), ", ")
	if more := len(found.Files) - maxShown; more > 0 {
		shown += fmt.Sprintf(" and %d more", more)
	}
	return usererr.Errorf(api.ExitUsage, "COPY would put credentials into the pack, from files in %s that git does not track: %s; nothing was changed",
		dir, shown).
		Hint("list them in %s", found.IgnoreFile).
		Hint("give the app their values with --env-file or --secret, or with env_file or secrets in a compose file").
		Hint("to pack a file all the same, name it in a COPY of its own")
}

// WarnCredentials warns about credentials in a pack's settings.
func WarnCredentials(ctx context.Context, root *rootnode.Root) {
	for _, u := range root.Run.Users {
		if u.PasswordHash != "" {
			progress.Warn(ctx, KindCredentials, "the pack contains a password hash (user %s), and everybody who gets the pack can read it\n"+
				"hint: remove passwd: from USER, and log in with an SSH key instead", u.Name)
			break
		}
	}
	for _, e := range root.Run.Env {
		if isCredentialName(e.Key) && e.Value != "" {
			progress.Warn(ctx, KindCredentials, "ENV %s looks like a credential, and everybody who gets the pack can read it\n"+
				"hint: remove it, and set it as a secret instead: {form ship --secret-env %s}", e.Key, e.Key)
		}
	}
}

func isCredentialName(key string) bool {
	key = strings.ToUpper(key)
	words := []string{"PASSWORD", "PASSWD", "SECRET", "TOKEN", "API_KEY", "APIKEY", "PRIVATE_KEY", "CREDENTIAL"}
	return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(key, w) })
}

// WithSecretFiles returns a Packer for which these files are credentials, whatever their names. The caller has read
// secrets from them, and has reported those that it cannot read.
func (p *Packer) WithSecretFiles(names ...string) *Packer {
	with := *p
	with.secretFiles = slices.Clone(p.secretFiles)
	for _, name := range names {
		if info, err := os.Stat(name); err == nil {
			with.secretFiles = append(with.secretFiles, info)
		}
	}
	return &with
}
