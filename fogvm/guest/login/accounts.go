// Package login derives from a guest's configuration who may log in, and with which variables: the account
// files, the environment, and the settings and keys for SSH. It returns texts, and does no I/O.
package login

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/user"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// Accounts is the text of the four account files. Its methods do no I/O.
type Accounts struct {
	Passwd, Shadow, Group, Gshadow string
}

// Account is one resolved line of passwd with its groups.
type Account = run.Account

var (
	validUserName = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
	validHash     = regexp.MustCompile(`^[A-Za-z0-9./$=,_+-]*$`)
)

const (
	firstUID = 1000
	lastUID  = 59999
)

// AddUsers adds or updates users, and keeps all other lines. shell is the default login shell.
// Users with Sudo join the group sudo, which is created if it is missing.
//
// It edits lines, because package user cannot write the files, and drops the lines that it does not understand.
func (a Accounts) AddUsers(users []guestwire.User, shell string) (Accounts, error) {
	passwd, shadow := splitLines(a.Passwd), splitLines(a.Shadow)
	group, gshadow := splitLines(a.Group), splitLines(a.Gshadow)
	for _, u := range users {
		if !validUserName.MatchString(u.Name) || u.Name == "root" && u.Sudo {
			return a, fmt.Errorf("user %q: not a valid login name", u.Name)
		}
		if !validHash.MatchString(u.PasswordHash) {
			return a, fmt.Errorf("user %s: malformed password hash", u.Name)
		}
		if u.UID != 0 && (u.UID < firstUID || u.UID > lastUID) {
			return a, fmt.Errorf("user %s: UID %d is not between %d and %d", u.Name, u.UID, firstUID, lastUID)
		}
		if findEntry(passwd, u.Name) >= 0 {
			continue
		}
		uid := u.UID
		if uid == 0 {
			uid = freeID(passwd, group)
		}
		gid := uid
		if i := findEntry(group, u.Name); i >= 0 {
			var err error
			if gid, err = strconv.Atoi(entryField(group[i], 2)); err != nil {
				return a, fmt.Errorf("group %s: malformed line", u.Name)
			}
		} else {
			group = append(group, fmt.Sprintf("%s:x:%d:", u.Name, gid))
			gshadow = append(gshadow, u.Name+":!::")
		}
		passwd = append(passwd, fmt.Sprintf("%s:x:%d:%d::/home/%s:%s", u.Name, uid, gid, u.Name, shell))
	}
	// Groups come after all users have their IDs, so that a new group cannot use one of them.
	for _, u := range users {
		i := findEntry(passwd, u.Name)
		if u.Shell != "" {
			if !strings.HasPrefix(u.Shell, "/") || strings.ContainsAny(u.Shell, ":\n") {
				return a, fmt.Errorf("user %s: shell %q is not an absolute path", u.Name, u.Shell)
			}
			passwd[i] = setField(passwd[i], 6, u.Shell)
		}
		shadow = setShadow(shadow, u)
		for _, g := range groupsOf(u) {
			if !validUserName.MatchString(g) {
				return a, fmt.Errorf("user %s: bad group name %q", u.Name, g)
			}
			if findEntry(group, g) < 0 {
				group = append(group, fmt.Sprintf("%s:x:%d:", g, freeID(passwd, group)))
			}
			if findEntry(gshadow, g) < 0 {
				gshadow = append(gshadow, g+":!::")
			}
			group = addMember(group, g, u.Name)
			gshadow = addMember(gshadow, g, u.Name)
		}
	}
	return Accounts{Passwd: joinLines(passwd), Shadow: joinLines(shadow), Group: joinLines(group), Gshadow: joinLines(gshadow)}, nil
}

func groupsOf(u guestwire.User) []string {
	groups := slices.Clone(u.Groups)
	if u.Sudo && !slices.Contains(groups, "sudo") {
		groups = append(groups, "sudo")
	}
	return groups
}

// setShadow writes the user's password line. Without a hash the field is "*": with "!", sshd may
// consider the account locked and refuse logins by key.
func setShadow(shadow []string, u guestwire.User) []string {
	hash := u.PasswordHash
	switch {
	case hash == "":
		hash = "*"
	case u.LockPasswd:
		hash = "!" + hash
	}
	// The day of the last change, counted from 1970. 0 forces a change at the first login.
	// Otherwise any past day works, and a fixed one keeps the image reproducible.
	changed := "19000"
	if u.PasswordExpire && u.SSHPasswordAuth && u.PasswordHash != "" {
		changed = "0"
	}
	line := fmt.Sprintf("%s:%s:%s:0:99999:7:::", u.Name, hash, changed)
	if i := findEntry(shadow, u.Name); i >= 0 {
		shadow[i] = line
		return shadow
	}
	return append(shadow, line)
}

// HasUser reports whether passwd has a line for the name.
func (a Accounts) HasUser(name string) bool { return findEntry(splitLines(a.Passwd), name) >= 0 }

// LookupUser finds an account by its name or UID.
func (a Accounts) LookupUser(name string) (Account, error) {
	users, err := user.ParsePasswdFilter(strings.NewReader(a.Passwd), func(u user.User) bool { return u.Name == name || strconv.Itoa(u.Uid) == name })
	if err != nil {
		return Account{}, fmt.Errorf("read passwd: %w", err)
	}
	if len(users) == 0 {
		return Account{}, fmt.Errorf("no user %q in the guest", name)
	}
	u := users[0]
	groups, err := user.ParseGroupFilter(strings.NewReader(a.Group), func(g user.Group) bool { return g.Gid != u.Gid && slices.Contains(g.List, u.Name) })
	if err != nil {
		return Account{}, fmt.Errorf("read group: %w", err)
	}
	acc := Account{Name: u.Name, UID: u.Uid, GID: u.Gid, Home: u.Home, Shell: u.Shell}
	for _, g := range groups {
		acc.Groups = append(acc.Groups, g.Gid)
	}
	return acc, nil
}

// EntrypointAccount returns the account that runs the entrypoint and its health check.
func (a Accounts) EntrypointAccount(cfg guestwire.Config) (Account, error) {
	acc, err := run.FindAccount(cmp.Or(cfg.User, "root"), a.Passwd, a.Group)
	if err != nil {
		return acc, err
	}
	return acc.WithGroups(cfg.Groups, a.Group)
}

func splitLines(s string) []string {
	return slices.DeleteFunc(strings.Split(s, "\n"), func(l string) bool { return l == "" })
}

func joinLines(l []string) string { return strings.Join(l, "\n") + "\n" }

func findEntry(list []string, name string) int {
	return slices.IndexFunc(list, func(l string) bool { return strings.HasPrefix(l, name+":") })
}

func entryField(line string, i int) string {
	parts := strings.Split(line, ":")
	if i >= len(parts) {
		return ""
	}
	return parts[i]
}

func setField(line string, i int, value string) string {
	parts := strings.Split(line, ":")
	for len(parts) <= i {
		parts = append(parts, "")
	}
	parts[i] = value
	return strings.Join(parts, ":")
}

func addMember(list []string, group, user string) []string {
	i := findEntry(list, group)
	members := slices.DeleteFunc(strings.Split(entryField(list[i], 3), ","), func(m string) bool { return m == "" })
	if !slices.Contains(members, user) {
		list[i] = setField(list[i], 3, strings.Join(append(members, user), ","))
	}
	return list
}

// freeID returns the lowest ID from firstUID on that is free both as a UID and as a GID.
func freeID(passwd, group []string) int {
	for id := firstUID; id < lastUID; id++ {
		if !usesID(passwd, id) && !usesID(group, id) {
			return id
		}
	}
	return lastUID
}

func usesID(list []string, id int) bool {
	s := strconv.Itoa(id)
	return slices.ContainsFunc(list, func(l string) bool { return entryField(l, 2) == s })
}

// LookupGroup returns the GID of a group.
func (a Accounts) LookupGroup(name string) (int, error) {
	groups, err := user.ParseGroupFilter(strings.NewReader(a.Group), func(g user.Group) bool { return g.Name == name })
	if err != nil {
		return 0, fmt.Errorf("read group: %w", err)
	}
	if len(groups) == 0 {
		return 0, fmt.Errorf("no group %q in the guest", name)
	}
	return groups[0].Gid, nil
}

// FindSessionUser resolves the user of an exec request. In an image, name may have any form that
// USER accepts, and defaults to the program's user.
func (a Accounts) FindSessionUser(cfg guestwire.Config, name string) (Account, error) {
	if cfg.Image == "" {
		return a.LookupUser(cmp.Or(name, "root"))
	}
	cfg.User = cmp.Or(name, cfg.User)
	return a.EntrypointAccount(cfg)
}

// MayReadSecrets reports whether sessions of an account get the program's environment. These do:
//   - root, logins with sudo, and the program's user, who can all read SecretsDir;
//   - the image's own accounts, because its entrypoint passes the variables on to them.
func (a Accounts) MayReadSecrets(cfg guestwire.Config, acc Account) bool {
	if program, err := a.EntrypointAccount(cfg); acc.UID == 0 || err == nil && program.UID == acc.UID {
		return true
	}
	if i := slices.IndexFunc(cfg.Users, func(u guestwire.User) bool { return u.Name == acc.Name }); i >= 0 {
		return cfg.Users[i].Sudo
	}
	return cfg.Image != ""
}
