package build

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/formthefog/formation/fogvm/guestwire/tmpfiles"
	"github.com/formthefog/formation/internal/shellword"
)

var volatilePath = regexp.MustCompile(`/(?:run|tmp|dev/shm)/[A-Za-z0-9._+-][A-Za-z0-9._/+-]*`)

// lostFiles warns about files that a RUN names and leaves in a folder that is emptied at each
// start. It ignores mounts, and temporary files that the command does not name. Only root can
// create a folder in /run, so the advice depends on r.Owner.
func lostFiles(r *runRequest) (warnings []string) {
	commands, start, owner := r.Commands, r.Start, r.Owner
	var seen []string
	packages := sync.OnceValue(func() []tmpfiles.Item {
		items, _ := tmpfiles.Load("/", nil) // errors there are not the step's fault
		return items
	})
	for _, argv := range commands {
		for _, p := range volatilePath.FindAllString(strings.Join(argv, " "), 1000) {
			p = path.Clean(p)
			mounted := slices.ContainsFunc(r.Mounts, func(m mountRequest) bool { return isInside(p, m.Target) || isInside(m.Target, p) })
			if mounted || slices.Contains(seen, p) || len(warnings) == maxSkipped {
				continue
			}
			seen = append(seen, p)
			st, err := os.Lstat(p)
			if err != nil || st.IsDir() && isCreatedAtStart(p, packages()) {
				continue
			}
			text := "RUN creates " + p + ", which is lost: " + volatileRoot(p) + " is empty whenever the instance starts; "
			switch {
			case st.IsDir() && owner != "" && volatileRoot(p) == "/run":
				text += fmt.Sprintf("the line \"d %s 0755 %s -\" in a file /etc/tmpfiles.d/%s.conf creates it at each start", p, owner, path.Base(p))
			case st.IsDir():
				text += "create it at each start: ENTRYPOINT mkdir -p " + p + " && exec " + start
			default:
				text += "create it at each start, in ENTRYPOINT"
			}
			warnings = append(warnings, text)
		}
	}
	return warnings
}

func isCreatedAtStart(dir string, items []tmpfiles.Item) bool {
	return slices.ContainsFunc(items, func(i tmpfiles.Item) bool {
		return i.Path == dir && i.Kind == tmpfiles.Dir || strings.HasPrefix(i.Path, dir+"/")
	})
}

func volatileRoot(p string) string {
	if strings.HasPrefix(p, "/dev/shm/") {
		return "/dev/shm"
	}
	return "/" + strings.SplitN(p, "/", 3)[1]
}

// shellForm quotes an entrypoint for use after "exec".
func shellForm(argv []string) string {
	if len(argv) == 0 {
		return "…"
	}
	if len(argv) == 3 && argv[0] == "/bin/sh" && argv[1] == "-c" {
		return strings.TrimPrefix(argv[2], "exec ")
	}
	words := make([]string, len(argv))
	for i, a := range argv {
		words[i] = a
		if a == "" || strings.ContainsAny(a, " \t\n'\"\\$`*?[]{}()<>|&;~#!") {
			words[i] = shellword.Quote(a)
		}
	}
	return strings.Join(words, " ")
}
