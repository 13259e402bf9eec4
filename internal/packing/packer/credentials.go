package packer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/textfile"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// maxScan limits the number of files that are searched for credentials.
const maxScan = 20000

func warnFormfileCredentials(ctx context.Context, in buildInput) error {
	ignored, err := LoadExcluder(in.dir)
	if err != nil {
		return err
	}
	var sources []string
	for _, st := range in.file.Steps {
		if st.Copy != nil {
			sources = append(sources, st.Copy.Sources...)
		}
	}
	return warnCredentialFiles(ctx, in.dir, sources, ignored, ".formignore")
}

// warnDockerfileCredentials checks the names of the files that any stage of a Dockerfile copies.
func (p *Packer) warnDockerfileCredentials(ctx context.Context, src packSource) error {
	sources, err := copiedSources(src.name)
	if err != nil {
		p.logger().Debug("cannot look for credentials", "err", err) // the build reports it, with its line
		return nil
	}
	name := cmp.Or(firstExisting("", src.name+".dockerignore"), filepath.Join(src.dir, ".dockerignore"))
	matcher, err := readIgnorePatterns(name)
	if err != nil {
		return usererr.Errorf(api.ExitUsage, "%s: %w", name, err)
	}
	ignored := func(path string, isDir bool) bool {
		out, err := matcher.MatchesOrParentMatches(path)
		return err == nil && out && !(isDir && matcher.Exclusions())
	}
	return warnCredentialFiles(ctx, src.dir, sources, ignored, filepath.Base(name))
}

func readIgnorePatterns(name string) (*patternmatcher.PatternMatcher, error) {
	text, err := textfile.Decode(peekFile(name, formfile.MaxFileBytes))
	if err != nil {
		return nil, err
	}
	patterns, err := ignorefile.ReadAll(strings.NewReader(text))
	if err != nil {
		return nil, err
	}
	return patternmatcher.New(patterns)
}

// copiedSources returns the paths and globs that COPY and ADD read from the context.
func copiedSources(dockerfile string) (sources []string, err error) {
	text, err := textfile.Decode(peekFile(dockerfile, formfile.MaxFileBytes))
	if err != nil {
		return nil, err
	}
	parsed, err := parser.Parse(strings.NewReader(text))
	if err != nil {
		return nil, err
	}
	for _, line := range parsed.AST.Children {
		copies := strings.EqualFold(line.Value, "COPY") || strings.EqualFold(line.Value, "ADD")
		if !copies || slices.ContainsFunc(line.Flags, func(f string) bool { return strings.HasPrefix(f, "--from=") }) {
			continue
		}
		for word := line.Next; word != nil && word.Next != nil; word = word.Next {
			sources = append(sources, path.Join("/", word.Value))
		}
	}
	return sources, nil
}

// warnCredentialFiles warns about files below the sources whose names suggest a credential.
func warnCredentialFiles(ctx context.Context, dir string, sources []string, ignored func(path string, isDir bool) bool, ignoreFile string) error {
	var found []string
	seen := 0
	visit := func(p string, d fs.DirEntry, err error) error {
		if seen++; err != nil || seen > maxScan {
			return fs.SkipAll // the build reports unreadable files
		}
		switch rel, err := filepath.Rel(dir, p); {
		case err != nil:
			return err
		case rel != "." && ignored(filepath.ToSlash(rel), d.IsDir()):
			if d.IsDir() {
				return fs.SkipDir
			}
		case !d.IsDir() && IsCredentialFile(d.Name()):
			found = append(found, rel)
		}
		return nil
	}
	for _, src := range sources {
		hits, err := filepath.Glob(filepath.Join(dir, filepath.FromSlash(src)))
		if errors.Is(err, filepath.ErrBadPattern) {
			continue // the builder reports it, with its line
		}
		for _, h := range hits {
			if err := filepath.WalkDir(h, visit); err != nil {
				return fmt.Errorf("look for credentials: %w", err)
			}
		}
	}
	if len(found) > 0 {
		slices.Sort(found)
		found = slices.Compact(found)
		progress.Warn(ctx, KindCredentials, "these files look like credentials, and everybody who gets the pack can read them: %s\nhint: to leave them out, list them in %s", strings.Join(found[:min(len(found), 8)], ", "), ignoreFile)
	}
	return nil
}

// WarnCredentials warns about credentials in a pack's settings.
func WarnCredentials(ctx context.Context, root *store.Root) {
	for _, u := range root.Run.Users {
		if u.PasswordHash != "" {
			progress.Warn(ctx, KindCredentials, "the pack contains a password hash (user %s), and everybody who gets the pack can read it\nhint: remove passwd: from USER, and log in with an SSH key instead", u.Name)
			break
		}
	}
	for _, e := range root.Run.Env {
		if isCredentialName(e.Key) && e.Value != "" {
			progress.Warn(ctx, KindCredentials, "ENV %s looks like a credential, and everybody who gets the pack can read it\nhint: remove it, and set it as a secret instead: {form ship --secret-env %s}", e.Key, e.Key)
		}
	}
}

func isCredentialName(key string) bool {
	key = strings.ToUpper(key)
	words := []string{"PASSWORD", "PASSWD", "SECRET", "TOKEN", "API_KEY", "APIKEY", "PRIVATE_KEY", "CREDENTIAL"}
	return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(key, w) })
}

// IsCredentialFile reports whether files with this name usually contain a credential.
func IsCredentialFile(name string) bool {
	switch name = strings.ToLower(name); name {
	case ".env", ".netrc", ".npmrc", ".pypirc", ".pgpass", ".git-credentials", ".htpasswd", "credentials", "credentials.json", "kubeconfig",
		"id_rsa", "id_ecdsa", "id_ed25519", "id_dsa", "key.age", "secrets.yaml", "secrets.yml", "secrets.json":
		return true
	}
	return strings.HasPrefix(name, ".env.") || slices.Contains([]string{".pem", ".key", ".p12", ".pfx", ".jks", ".kdbx"}, filepath.Ext(name))
}
