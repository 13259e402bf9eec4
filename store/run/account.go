package run

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/user"
)

// Account is a Settings.User, resolved against the accounts of one system.
type Account struct {
	Name     string // the UID in decimal, if the user has no account
	UID, GID int
	Groups   []int // supplementary groups
	Home     string
	Shell    string
}

// FindAccount resolves a Settings.User against the text of passwd(5) and group(5). It follows
// Docker's rules: a numeric ID needs no account, and an explicit group replaces all other groups.
func FindAccount(spec, passwd, group string) (Account, error) {
	found, err := user.GetExecUser(spec, &user.ExecUser{Home: "/"}, strings.NewReader(passwd), strings.NewReader(group))
	if err != nil {
		return Account{}, fmt.Errorf("USER %s: %w", spec, err)
	}
	a := Account{Name: strconv.Itoa(found.Uid), UID: found.Uid, GID: found.Gid, Groups: found.Sgids, Home: found.Home, Shell: "/bin/sh"}
	name, _, _ := strings.Cut(spec, ":")
	lines, err := user.ParsePasswdFilter(strings.NewReader(passwd), func(u user.User) bool {
		return u.Name == name || u.Uid == found.Uid && strconv.Itoa(found.Uid) == name
	})
	if err != nil {
		return Account{}, fmt.Errorf("USER %s: %w", spec, err)
	}
	if len(lines) > 0 {
		a.Name, a.Shell = lines[0].Name, cmp.Or(lines[0].Shell, a.Shell)
	}
	return a, nil
}

// WithGroups returns the account with further groups. group is the text of group(5); a number needs no line there.
func (a Account) WithGroups(names []string, group string) (Account, error) {
	if len(names) == 0 {
		return a, nil
	}
	ids, err := user.GetAdditionalGroups(names, strings.NewReader(group))
	if err != nil {
		return Account{}, fmt.Errorf("group_add: %w; use a group of the image, or a number", err)
	}
	a.Groups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.Groups, ids))))
	return a, nil
}

// Environ returns the account's environment variables as "K=V".
func (a Account) Environ() []string {
	return []string{"HOME=" + a.Home, "USER=" + a.Name, "LOGNAME=" + a.Name}
}
