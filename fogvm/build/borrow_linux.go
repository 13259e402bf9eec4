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

	"github.com/formthefog/formation/fogvm/guestwire/tmpfiles"
)

// noAccount matches the errors of tools about an unknown user or group. USER's accounts are created
// when the instance starts. Only a step that fails without one is retried with temporary accounts;
// other steps see the image as it is, and may create an account of that name themselves.
var noAccount = regexp.MustCompile(`(?i)(invalid|illegal|unknown|no such) (user|group)|(user|group) .*does not exist|getpwnam|getgrnam|failed to (find|resolve) (user|group)`)

var noFolder = regexp.MustCompile(`/run/[^\n]*: (No such file or directory|Directory nonexistent)`)

// prepareRetry checks whether a failed step needs something that only the running instance has: the
// accounts of USER, or the packages' folders in /run. If so, it enables that for a retry and
// returns a message for the user. Otherwise it returns "".
func (s *plannedStep) prepareRetry(err error) string {
	var failed *StepError
	names := s.missingUsers(err)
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

// makeRuntimeFolders creates the folders that packages expect at each start, ignoring failures.
func makeRuntimeFolders(add accounts) error {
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
		if uid, gid, err := img.resolveOwner("", owner, add); err == nil && !strings.HasPrefix(item.Path, lendDir) {
			_ = tmpfiles.Make("/", item, uid, gid)
		}
	}
	return nil
}

// missingUsers returns the Formfile's users that a failed step's output reports as unknown.
func (s *plannedStep) missingUsers(err error) []string {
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

// lendAccounts adds the missing users to the image's account files for the duration of a step. The
// step's own changes to those files are kept.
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
		before, err := readRegularFile(f.name)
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
		l.undo = append(l.undo, func() error { return removeLentLines(f.name, before, during, lent) })
		if err := os.WriteFile(f.name, []byte(during), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func removeLentLines(name, before, during string, lent []string) error {
	now, err := readRegularFile(name)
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

// readRegularFile reads a file that a step may have replaced with something else.
func readRegularFile(name string) (string, error) {
	st, err := os.Lstat(name)
	if err != nil {
		return "", err
	}
	if !st.Mode().IsRegular() {
		return "", fmt.Errorf("%s of the image is not a regular file", name)
	}
	text, err := os.ReadFile(name)
	return string(text), err
}
