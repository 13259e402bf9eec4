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

// number gives a step the numbers of the Formfile's users, and remembers those
// that it may write into the image.
func (b *builder) number(s *planned) error {
	if len(b.File.Users) == 0 && s.runsAs() == "" || s.step.Op == formfile.OpInstall {
		return nil
	}
	img, err := b.imageAccounts()
	if err != nil {
		return b.atStep(s, err)
	}
	s.users = b.usersIn(img)
	b.count(s.users.Users, s.mayOwn)
	if s.runsAs() == "" {
		return nil
	}
	name, group, grouped := strings.Cut(s.step.User, ":")
	s.borrows = toCome(name, s.users.Users, img.Users) || toCome(group, s.users.Groups, img.Groups)
	for _, u := range b.File.Users {
		if u.Username == name && !grouped {
			s.groups = u.Groups
		}
	}
	return b.checkUser(s.step.User, s.step.UserPos, img, s.users)
}

// toCome says whether the guest will make a name that the image lacks.
func toCome[T any](name string, later, now map[string]T) bool {
	_, is := now[name]
	_, will := later[name]
	return will && !is
}

// checkUser refuses a USER that names nobody in an image, to which the guest will add
// others.
func (b *builder) checkUser(user string, pos formfile.Pos, img, add accounts) error {
	_, _, err := img.owner("USER ", user, add)
	unknown := (*unknownOwner)(nil)
	if !errors.As(err, &unknown) || unknown.group && slices.ContainsFunc(b.File.Users, func(u formfile.User) bool { return slices.Contains(u.Groups, unknown.name) }) {
		return nil
	}
	return &ContextError{b.File.Source, pos, err.Error() + b.makerOf(user, unknown.group, pos.Line, "USER")}
}

// count remembers the numbers of users who may own files from here on.
func (b *builder) count(users map[string]account, mayOwn func(name string) bool) {
	for name, a := range users {
		if _, ok := b.counted[name]; !ok && mayOwn(name) {
			b.counted[name] = a
		}
	}
}

// mayOwn says whether the step may make something that is the user's.
func (s *planned) mayOwn(user string) bool {
	home := "/home/" + user
	inHome := func(p string) bool { return inside(p, home) }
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
	return inside(home, c.Dest) && slices.ContainsFunc(s.set.entries, func(e copyEntry) bool {
		return inHome(path.Join(c.Dest, e.To))
	})
}

// changesAccounts says whether a step may bring users or groups into the image.
func (s *planned) changesAccounts() bool {
	c := s.step.Copy
	if c == nil {
		return s.step.Op != formfile.OpWorkdir
	}
	return inside(c.Dest, "/etc") || inside("/etc", c.Dest) && slices.ContainsFunc(s.set.entries, func(e copyEntry) bool {
		return inside(path.Join(c.Dest, e.To), "/etc")
	})
}

// inside says whether the cleaned absolute path p is dir or below it.
func inside(p, dir string) bool {
	return p == dir || dir == "/" || strings.HasPrefix(p, dir+"/")
}

// usersIn are the Formfile's users as the guest numbers them on an image: a name
// that is there keeps its number, the others have those of the base. One whose number a
// step gave to somebody else gets another, unless it owns files already.
func (b *builder) usersIn(img accounts) accounts {
	out := accounts{Users: maps.Clone(b.users.Users), Groups: maps.Clone(b.users.Groups)}
	maps.Copy(out.Users, b.counted)
	for _, u := range b.File.Users {
		name := u.Username
		a := out.Users[name]
		_, owns := b.counted[name]
		if n := a.UID; !owns && out.taken(n, name, img) {
			for n = firstUID; out.taken(n, name, img); n++ {
			}
			if a.UID = n; out.Groups[name] != 0 {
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

// taken says whether a number is that of another user than name, or of another group, in
// an image or among those that the guest will make.
func (add accounts) taken(number int, name string, img accounts) bool {
	for _, all := range []accounts{add, img} {
		for other, a := range all.Users { // any order: one is enough
			if other != name && a.UID == number {
				return true
			}
		}
		for other, gid := range all.Groups { // any order: one is enough
			if other != name && gid == number {
				return true
			}
		}
	}
	return false
}

// checkScopes refuses variables for users that nobody will have made. Services
// have no such list: any name may be one.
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
			errs = append(errs, &ContextError{b.File.Source, v.Pos, fmt.Sprintf("--scope=%s: neither the image nor a USER of the Formfile has the name %s%s", v.Scope, name, formfile.DidYouMean(name, users))})
		}
	}
	return joinErrors(errs)
}

// makerOf ends the error of a COPY or USER, in a line, for a user or a group that is not
// there: with the step after it that seems to make it, or else with what would.
func (b *builder) makerOf(owner string, group bool, line int, what string) string {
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
			return fmt.Sprintf("; line %d seems to make it (%s): put this %s after that", later.step.Pos.Line, firstLine(later.step.Text), what)
		}
	}
	if group {
		return fmt.Sprintf("; RUN groupadd --system %s before this %s makes it", name, what)
	}
	if !userName.MatchString(name) {
		return ""
	}
	if what == "USER" {
		return fmt.Sprintf("; INSTALL its package or RUN useradd --system %s before this USER, or write USER username:%s for one to log in with", name, name)
	}
	return fmt.Sprintf("; USER username:%s makes it, or an INSTALL or RUN before this COPY", name)
}

var (
	makesAccount = regexp.MustCompile(`\b(useradd|adduser|groupadd|addgroup|passwd|group|sysusers)\b`)
	userName     = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
)

// joinErrors keeps a single error as it is.
func joinErrors(errs []error) error {
	if len(errs) == 1 {
		return errs[0]
	}
	return errors.Join(errs...)
}

// settleUsers gives the users their final numbers. It refuses an image in which
// a step took one of them, or moved a user whose files are there already.
func (b *builder) settleUsers() error {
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
		if before, ok := b.counted[u.Username]; ok && before != a {
			return refuse("user %s got the numbers %d:%d from a step, after files were made for %d:%d: make the user in an earlier step, or not at all", u.Username, a.UID, a.GID, before.UID, before.GID)
		}
		if _, there := img.Users[u.Username]; there {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(img.Users)) {
			if img.Users[name].UID == a.UID {
				return refuse("user %s needs the number %d, which a step gave to %s: give that one another, with useradd --uid", u.Username, a.UID, name)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(img.Groups)) {
			if img.Groups[name] == a.GID && name != u.Username {
				return refuse("user %s needs the number %d for a group, which a step gave to group %s: give that one another, with groupadd --gid", u.Username, a.GID, name)
			}
		}
	}
	// An account that a package made has a number that the guest gives nobody. It finds
	// the account by its name, as it does without a number.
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

// imageAccounts are the names of the image as the steps so far left it.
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

// readLowers reads a file from the topmost difference that says something about
// it: nil if that deletes it, or has no file there. There is false if none does.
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
	case err != nil || !st.IsDir(): // a whiteout, say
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
