package checkout

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/gitcmd"
)

// repository is a git work tree, seen from one of its folders.
type repository struct {
	dir       string // the innermost existing folder of the path that was asked for
	rest      string // from dir to that path
	gitDir    string
	isShallow bool
}

// findRepository returns nil if git is not installed, or knows no commit there.
func findRepository(ctx context.Context, name string) *repository {
	r := &repository{dir: name, rest: "."}
	for r.dir != filepath.Dir(r.dir) {
		if info, err := os.Stat(r.dir); err == nil && info.IsDir() {
			break
		}
		r.dir, r.rest = filepath.Dir(r.dir), path.Join(filepath.Base(r.dir), r.rest)
	}
	out, err := r.runGit(ctx, "", "rev-parse", "--is-inside-work-tree", "--is-shallow-repository", "HEAD", "--absolute-git-dir")
	lines := strings.SplitN(strings.TrimSuffix(out, "\n"), "\n", 4)
	if err != nil || len(lines) < 4 || lines[0] != "true" {
		return nil
	}
	r.isShallow, r.gitDir = lines[1] == "true", lines[3]
	return r
}

func (r *repository) runGit(ctx context.Context, input string, args ...string) (string, error) {
	return gitcmd.Run(ctx, r.dir, input, args...)
}

// programSuffixes end the names of files that servers load by themselves. If such a file outlasted the
// release that it has broken, it would break the previous one too.
var programSuffixes = strings.Fields(".php .py .rb .js .mjs .ts .sh .conf .htaccess")

// ListUploads returns those paths of a mount that may be data: all that git ignores, and the new files
// that git does not track, except programs.
func ListUploads(ctx context.Context, m Mount, paths []string, isNew func(rel string) bool) (uploads map[string]bool, err error) {
	uploads, tracked, prefix := map[string]bool{}, map[string]bool{}, "."
	if r := findRepository(ctx, m.Local); r != nil {
		if uploads, err = r.listIgnored(ctx, paths); err != nil {
			return nil, err
		}
		prefix = r.rest
		out, err := r.runGit(ctx, "", "ls-files", "-z", "--", ":(literal)"+prefix)
		if err != nil {
			return nil, err
		}
		for name := range strings.SplitSeq(out, "\x00") {
			tracked[name] = true
		}
	}
	for _, rel := range paths {
		if !isNew(rel) || tracked[path.Join(prefix, rel)] || slices.Contains(programSuffixes, path.Ext(rel)) {
			continue
		}
		if info, err := os.Lstat(filepath.Join(m.Local, rel)); err != nil || !info.IsDir() {
			uploads[rel] = true
		}
	}
	return uploads, ctx.Err()
}

func (r *repository) listIgnored(ctx context.Context, paths []string) (map[string]bool, error) {
	var input strings.Builder
	asked, ignored := map[string]string{}, map[string]bool{}
	for _, rel := range paths {
		name := "./" + path.Join(r.rest, rel) // a leading colon would be special
		asked[name] = rel
		input.WriteString(name + "\x00")
	}
	out, err := r.runGit(ctx, input.String(), "check-ignore", "--no-index", "--stdin", "-z")
	if e, ok := errors.AsType[*exec.ExitError](err); ok && e.ExitCode() == 1 { // none is ignored
		err = nil
	}
	for name := range strings.SplitSeq(out, "\x00") {
		if rel, ok := asked[name]; ok {
			ignored[rel] = true
		}
	}
	return ignored, err
}

// findDeleted returns the absent paths that git shows as deleted. An ignored path is never among them:
// git rm --cached only takes data out of the repository.
func findDeleted(ctx context.Context, m Mount, absent []string, lacking Lacking) (map[string]bool, error) {
	if len(absent) == 0 {
		return nil, nil
	}
	r := findRepository(ctx, m.Local)
	if r == nil {
		return nil, ctx.Err()
	}
	ignored, err := r.listIgnored(ctx, slices.DeleteFunc(slices.Clone(absent), m.hasReplacedParent))
	if err != nil {
		return nil, err
	}
	shown := map[string]bool{}
	for _, verb := range [][]string{{"log", "--format="}, {"diff"}} {
		out, err := r.runGit(ctx, "", append(verb, "--diff-filter=D", "--no-renames", "--name-only", "--relative", "-z", "HEAD", "--", ":(literal)"+r.rest)...)
		if err != nil {
			return nil, err
		}
		for name := range strings.SplitSeq(out, "\x00") {
			shown[name] = true
		}
	}
	var stored map[string]bool
	if m.IsCopy && !r.isShallow {
		if stored, err = r.findStored(ctx, lacking); err != nil {
			return nil, err
		}
	}
	deleted := map[string]bool{}
	for _, rel := range absent {
		// A copy follows the commit, also to another branch, and in a clone that has no history.
		isSource := m.IsCopy && lacking[rel] != Folder && lacking[rel] != Secret && (r.isShallow || stored[lacking[rel]])
		deleted[rel] = !ignored[rel] && (isSource || shown[path.Join(r.rest, rel)])
	}
	return deleted, nil
}

// findStored returns the IDs of those contents that the repository has.
func (r *repository) findStored(ctx context.Context, lacking Lacking) (map[string]bool, error) {
	var input strings.Builder
	for _, id := range lacking {
		if id != Folder && id != Secret {
			input.WriteString(id + "\n")
		}
	}
	out, err := r.runGit(ctx, input.String(), "cat-file", "--batch-check")
	stored := map[string]bool{}
	for line := range strings.Lines(out) {
		if id, _, ok := strings.Cut(line, " blob "); ok {
			stored[id] = true
		}
	}
	return stored, err
}
