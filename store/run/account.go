package run

import (
	"cmp"
	"fmt"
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

// Environ returns the account's environment variables as "K=V".
func (a Account) Environ() []string {
	return []string{"HOME=" + a.Home, "USER=" + a.Name, "LOGNAME=" + a.Name}
}
