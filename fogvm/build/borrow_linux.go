package build

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/tmpfiles"
)

// noAccount is what tools say of a name that is none. USER's accounts are made when the
// instance starts: a step that fails for want of one runs again and borrows them. All
// others see the image as it is, and may make an account of that name themselves.
var noAccount = regexp.MustCompile(`(?i)(invalid|illegal|unknown|no such) (user|group)|(user|group) .*does not exist|getpwnam|getgrnam|failed to (find|resolve) (user|group)`)

// noFolder is what tools say of a file below /run whose folder is missing.
var noFolder = regexp.MustCompile(`/run/[^\n]*: (No such file or directory|Directory nonexistent)`)

// borrow has a step that failed run once more with what the instance will have and the image
// has not: the accounts of USER, and the folders that packages want in /run. It says so; ""
// is a step that missed nothing of it, or had it.
func (s *planned) borrow(err error) string {
	var failed *StepError
	names := s.lacks(err)
	switch {
	case len(names) > 0 && !s.borrows:
		s.borrows = true
		return fmt.Sprintf("USER %s: the step runs again, with the account", strings.Join(names, ", "))
	case !s.folders && errors.As(err, &failed) && noFolder.MatchString(failed.Tail):
		s.folders = true
		return "the step runs again, with the folders that packages want in /run"
	}
	return ""
}

// makeFolders makes what packages want in the folders that are empty at each start. What
// cannot be made is missing in the step, as it was before.
func makeFolders(add accounts) error {
	img, err := accountsIn("/")
	if err != nil {
		return err
	}
	items, _ := tmpfiles.Load("/", nil)
	for _, item := range items {
		owner := cmp.Or(item.User, "0")
		if item.Group != "" || !item.LoginGroup {
			owner += ":" + cmp.Or(item.Group, "0")
		}
		if uid, gid, err := img.owner("", owner, add); err == nil && !strings.HasPrefix(item.Path, lendDir) {
			_ = tmpfiles.Make("/", item, uid, gid)
		}
	}
	return nil
}

// lacks are the Formfile's users that a failed step misses.
func (s *planned) lacks(err error) []string {
	var failed *StepError
	if !errors.As(err, &failed) || len(s.users.Users) == 0 {
		return nil
	}
	var names []string
	for line := range strings.Lines(failed.Tail) {
		if !noAccount.MatchString(line) {
			continue
		}
		words := strings.FieldsFunc(line, func(r rune) bool { return !strings.ContainsRune(userChars, r) })
		for _, name := range slices.Sorted(maps.Keys(s.users.Users)) {
			if slices.Contains(words, name) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

const userChars = "abcdefghijklmnopqrstuvwxyz0123456789_-"

// lendAccounts adds the users that the image lacks to its files, for the time of a step.
// What the step itself changes of them stays.
func (l *loans) lendAccounts(users accounts) error {
	shell := "/bin/sh"
	if _, err := os.Stat("/bin/bash"); err == nil {
		shell = "/bin/bash"
	}
	for _, f := range []struct {
		name string
		line func(user string, a account) string
	}{
		{"/etc/passwd", func(u string, a account) string {
			return fmt.Sprintf("%s:x:%d:%d::/home/%s:%s", u, a.UID, a.GID, u, shell)
		}},
		{"/etc/group", func(u string, a account) string { return fmt.Sprintf("%s:x:%d:", u, a.GID) }},
		{"/etc/shadow", func(u string, _ account) string { return u + ":*:19000:0:99999:7:::" }},
		{"/etc/gshadow", func(u string, _ account) string { return u + ":!::" }},
	} {
		before, err := readPlain(f.name)
		if errors.Is(err, fs.ErrNotExist) && f.name != "/etc/passwd" && f.name != "/etc/group" {
			continue // an image without passwords
		}
		if err != nil {
			return err
		}
		var lent []string
		for _, u := range slices.Sorted(maps.Keys(users.Users)) {
			if !strings.Contains("\n"+before, "\n"+u+":") {
				lent = append(lent, f.line(u, users.Users[u])+"\n")
			}
		}
		during := before
		if during != "" && !strings.HasSuffix(during, "\n") {
			during += "\n"
		}
		during += strings.Join(lent, "")
		l.undo = append(l.undo, func() error { return giveBack(f.name, before, during, lent) })
		if err := os.WriteFile(f.name, []byte(during), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// giveBack takes lent lines out of a file.
func giveBack(name, before, during string, lent []string) error {
	now, err := readPlain(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the step deleted it
	}
	if err != nil {
		return err
	}
	after := before
	if now != during {
		after = strings.Join(slices.DeleteFunc(slices.Collect(strings.Lines(now)), func(line string) bool {
			return slices.Contains(lent, line)
		}), "")
	}
	if after == now {
		return nil
	}
	return os.WriteFile(name, []byte(after), 0o644)
}

// readPlain reads a file that a step may have replaced by anything.
func readPlain(name string) (string, error) {
	st, err := os.Lstat(name)
	if err != nil {
		return "", err
	}
	if !st.Mode().IsRegular() {
		return "", fmt.Errorf("%s of the image is no file", name)
	}
	text, err := os.ReadFile(name)
	return string(text), err
}
