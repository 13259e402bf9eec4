package build

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/formfile"
)

// assignStepUsers gives a step the IDs of the Formfile's users, and pins the IDs that the step may
// write into the image.
func (b *builder) assignStepUsers(s *plannedStep) error {
	if len(b.File.Users) == 0 && s.runsAs() == "" || s.step.Op == formfile.OpInstall {
		return nil
	}
	img, err := b.imageAccounts()
	if err != nil {
		return b.atStep(s, err)
	}
	s.users = b.usersIn(img)
	b.pinIDs(s.users.Users, s.mayOwn)
	if s.runsAs() == "" {
		return nil
	}
	name, group, grouped := strings.Cut(s.step.User, ":")
	s.borrows = isCreatedByGuest(name, s.users.Users, img.Users) || isCreatedByGuest(group, s.users.Groups, img.Groups)
	for _, u := range b.File.Users {
		if u.Username == name && !grouped {
			s.groups = u.Groups
		}
	}
	return b.checkUser(s.step.User, s.step.UserPos, img, s.users)
}

func isCreatedByGuest[T any](name string, later, now map[string]T) bool {
	_, is := now[name]
	_, will := later[name]
	return will && !is
}

// checkUser rejects a USER that is neither in img nor among the accounts in add.
func (b *builder) checkUser(user string, pos formfile.Pos, img, add accounts) error {
	_, _, err := img.resolveOwner("USER ", user, add)
	unknown := (*unknownOwner)(nil)
	declaresGroup := func(u formfile.User) bool { return slices.Contains(u.Groups, unknown.name) }
	if !errors.As(err, &unknown) || unknown.group && slices.ContainsFunc(b.File.Users, declaresGroup) {
		return nil
	}
	return &ContextError{b.File.Source, pos, err.Error() + b.missingOwnerHint(user, unknown.group, pos.Line, "USER")}
}

// pinIDs records the IDs of users who may own files from this step on.
func (b *builder) pinIDs(users map[string]account, mayOwn func(name string) bool) {
	for name, a := range users {
		if _, ok := b.pinned[name]; !ok && mayOwn(name) {
			b.pinned[name] = a
		}
	}
}

func (s *plannedStep) mayOwn(user string) bool {
	home := "/home/" + user
	inHome := func(p string) bool { return isInside(p, home) }
	c := s.step.Copy
	if name, _, _ := strings.Cut(s.runsAs(), ":"); name == user {
		return true
	}
	if c == nil {
		return inHome(s.step.Workdir) || slices.ContainsFunc(s.dirs, inHome)
	}
	if slices.Contains(strings.Split(c.Chown, ":"), user) || inHome(c.Dest) {
		return true
	}
	return isInside(home, c.Dest) && slices.ContainsFunc(s.set.entries, func(e copyEntry) bool {
		return inHome(path.Join(c.Dest, e.To))
	})
}

func (s *plannedStep) changesAccounts() bool {
	c := s.step.Copy
	if c == nil {
		return s.step.Op != formfile.OpWorkdir
	}
	return isInside(c.Dest, "/etc") || isInside("/etc", c.Dest) && slices.ContainsFunc(s.set.entries, func(e copyEntry) bool {
		return isInside(path.Join(c.Dest, e.To), "/etc")
	})
}

// usersIn returns the IDs that the guest gives the Formfile's users on an image. A user who exists
// in the image keeps that ID; the others keep the IDs assigned for the base. If a step has given
// such an ID to another account, the user gets a new one, unless the user already owns files.
func (b *builder) usersIn(img accounts) accounts {
	out := accounts{Users: maps.Clone(b.users.Users), Groups: maps.Clone(b.users.Groups)}
	maps.Copy(out.Users, b.pinned)
	for _, u := range b.File.Users {
		name := u.Username
		a := out.Users[name]
		_, owns := b.pinned[name]
		if n := a.UID; !owns && out.isIDTaken(n, name, img) {
			for n = firstUID; out.isIDTaken(n, name, img); n++ {
			}
			a.UID = n
			if out.Groups[name] != 0 {
				a.GID, out.Groups[name] = n, n
			}
		}
		if g, ok := img.Groups[name]; ok {
			a.GID, out.Groups[name] = g, g
		}
		if have, ok := img.Users[name]; ok {
			a = have
		}
		out.Users[name] = a
	}
	return out
}

// isIDTaken reports whether a user or group other than name has the ID, in img or in add.
func (add accounts) isIDTaken(number int, name string, img accounts) bool {
	for _, all := range []accounts{add, img} {
		for other, a := range all.Users { // any order: one match is enough
			if other != name && a.UID == number {
				return true
			}
		}
		for other, gid := range all.Groups { // any order: one match is enough
			if other != name && gid == number {
				return true
			}
		}
	}
	return false
}

// checkScopes rejects ENV variables for users that will not exist. Service names cannot be checked.
func (b *builder) checkScopes(img accounts) error {
	users := []string{"root"}
	for _, u := range b.File.Users {
		users = append(users, u.Username)
	}
	users = append(users, slices.Sorted(maps.Keys(img.Users))...)
	var errs []error
	for _, v := range b.File.Env {
		name, ok := strings.CutPrefix(v.Scope, "user:")
		if ok && !slices.Contains(users, name) {
			errs = append(errs, &ContextError{
				b.File.Source, v.Pos,
				fmt.Sprintf("--scope=%s: neither the image nor a USER of the Formfile has the name %s%s", v.Scope, name, formfile.DidYouMean(name, users)),
			})
		}
	}
	return joinErrors(errs)
}

// missingOwnerHint returns a suffix for the error of a COPY or USER that names an unknown user or
// group. It points to a later step that seems to create the account, or explains how to create it.
func (b *builder) missingOwnerHint(owner string, group bool, line int, what string) string {
	name, of, _ := strings.Cut(owner, ":")
	if group {
		name = of
	}
	word := regexp.MustCompile(`(^|[^A-Za-z0-9_-])` + regexp.QuoteMeta(name) + `($|[^A-Za-z0-9_])`)
	for _, later := range b.plan {
		if later.step.Pos.Line <= line {
			continue
		}
		command := strings.Join(later.step.Run, " ")
		if slices.ContainsFunc(later.step.Install, word.MatchString) || makesAccount.MatchString(command) && word.MatchString(command) {
			return fmt.Sprintf("; line %d seems to create it (%s): move this %s below that line", later.step.Pos.Line, firstLine(later.step.Text), what)
		}
	}
	if group {
		return fmt.Sprintf("; to create it, write RUN groupadd --system %s before this %s", name, what)
	}
	if !userName.MatchString(name) {
		return ""
	}
	if what == "USER" {
		return fmt.Sprintf("; INSTALL its package or RUN useradd --system %s before this USER, or write USER username:%s for a login account", name, name)
	}
	return fmt.Sprintf("; create it with USER username:%s, or with an INSTALL or RUN before this COPY", name)
}

var (
	makesAccount = regexp.MustCompile(`\b(useradd|adduser|groupadd|addgroup|passwd|group|sysusers)\b`)
	userName     = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
)

// finalizeUsers gives the users their final IDs. It fails if a step has taken one of those IDs, or
// has changed the ID of a user who already owns files.
func (b *builder) finalizeUsers() error {
	img, err := b.imageAccounts()
	if err != nil {
		return err
	}
	if err := b.checkScopes(img); err != nil {
		return err
	}
	final := b.usersIn(img)
	for _, u := range b.File.Users {
		refuse := func(format string, args ...any) error {
			return &ContextError{b.File.Source, u.Pos, fmt.Sprintf(format, args...)}
		}
		a := final.Users[u.Username]
		if before, ok := b.pinned[u.Username]; ok && before != a {
			return refuse("a step gave user %s the IDs %d:%d after files were created for %d:%d: create the user in an earlier step, or not at all",
				u.Username, a.UID, a.GID, before.UID, before.GID)
		}
		if _, there := img.Users[u.Username]; there {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(img.Users)) {
			if img.Users[name].UID == a.UID {
				return refuse("user %s needs UID %d, which a step gave to %s: choose another with useradd --uid", u.Username, a.UID, name)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(img.Groups)) {
			if img.Groups[name] == a.GID && name != u.Username {
				return refuse("user %s needs GID %d, which a step gave to group %s: choose another with groupadd --gid", u.Username, a.GID, name)
			}
		}
	}
	// A package's system account has an ID that the guest never assigns. With UID 0 the guest looks
	// the account up by name.
	for name, a := range final.Users {
		if have, ok := img.Users[name]; ok && have.UID < firstUID {
			final.Users[name] = account{0, a.GID}
		}
	}
	b.users = final
	if b.File.User == "" {
		return nil
	}
	return b.checkUser(b.File.User, b.File.UserPos, img, final)
}

// imageAccounts returns the users and groups of the image after the steps so far.
func (b *builder) imageAccounts() (accounts, error) {
	passwd, changed, err := readLowers(b.stack.Lowers, "etc/passwd")
	if err != nil {
		return accounts{}, err
	}
	group, changedGroup, err := readLowers(b.stack.Lowers, "etc/group")
	if err != nil {
		return accounts{}, err
	}
	a, err := readAccounts(bytes.NewReader(passwd), bytes.NewReader(group))
	if !changed {
		a.Users = b.base.Accounts.Users
	}
	if !changedGroup {
		a.Groups = b.base.Accounts.Groups
	}
	return a, err
}

// readLowers reads a file from the topmost diff that affects it. text is nil if that diff deletes
// the file or replaces it with a non-file. there is false if no diff affects it.
func readLowers(lowers []string, name string) (text []byte, there bool, err error) {
	for _, upper := range lowers {
		if text, there, err = readLower(upper, name); there || err != nil {
			break
		}
	}
	if err != nil {
		err = fmt.Errorf("read /%s of the image: %w", name, err)
	}
	return text, there, err
}

func readLower(upper, name string) (text []byte, there bool, err error) {
	root, err := os.OpenRoot(upper)
	if err != nil {
		return nil, false, err
	}
	defer root.Close()
	dir := filepath.Dir(name)
	st, err := root.Lstat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, false, nil
	case err != nil || !st.IsDir(): // for example a whiteout
		return nil, err == nil, err
	}
	hides, err := isOpaque(filepath.Join(upper, dir), os.Geteuid() != 0)
	if err != nil {
		return nil, false, err
	}
	st, err = root.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, hides, nil
	case err != nil || !st.Mode().IsRegular():
		return nil, err == nil, err
	}
	text, err = root.ReadFile(name)
	return text, err == nil, err
}
