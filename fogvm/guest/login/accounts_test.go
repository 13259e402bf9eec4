package login

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func baseAccounts() Accounts {
	return Accounts{
		Passwd:  "root:x:0:0:root:/root:/bin/bash\nwww-data:x:33:33::/var/www:/usr/sbin/nologin\n",
		Shadow:  "root:*:19000:0:99999:7:::\n",
		Group:   "root:x:0:\nsudo:x:27:\nwww-data:x:33:\n",
		Gshadow: "root:*::\nsudo:*::\n",
	}
}

func TestApplyUsers(t *testing.T) {
	got, err := baseAccounts().AddUsers([]guestwire.User{
		{Name: "bigdog", PasswordHash: "$6$salt$hash", Sudo: true, Groups: []string{"docker"}},
		{Name: "cat", Shell: "/bin/zsh", LockPasswd: true, PasswordHash: "$6$x$y"},
		{Name: "www-data", Groups: []string{"sudo"}},
	}, "/bin/bash")
	check(t, err)
	want := Accounts{
		Passwd: "root:x:0:0:root:/root:/bin/bash\nwww-data:x:33:33::/var/www:/usr/sbin/nologin\n" +
			"bigdog:x:1000:1000::/home/bigdog:/bin/bash\ncat:x:1001:1001::/home/cat:/bin/zsh\n",
		Shadow: "root:*:19000:0:99999:7:::\nbigdog:$6$salt$hash:19000:0:99999:7:::\n" +
			"cat:!$6$x$y:19000:0:99999:7:::\nwww-data:*:19000:0:99999:7:::\n",
		Group:   "root:x:0:\nsudo:x:27:bigdog,www-data\nwww-data:x:33:\nbigdog:x:1000:\ncat:x:1001:\ndocker:x:1002:bigdog\n",
		Gshadow: "root:*::\nsudo:*::bigdog,www-data\nbigdog:!::\ncat:!::\ndocker:!::bigdog\n",
	}
	if got != want {
		t.Errorf("got\n%+v\nwant\n%+v", got, want)
	}
	acc, err := got.LookupUser("bigdog")
	if err != nil || acc.UID != 1000 || acc.GID != 1000 || len(acc.Groups) != 2 || acc.Home != "/home/bigdog" {
		t.Errorf("lookup: %+v, %v", acc, err)
	}
	if _, err := got.LookupUser("nobody-here"); err == nil {
		t.Error("looking up an unknown user succeeded")
	}
}

// New users get the UIDs that own the pack's files, and a new group uses none of those IDs.
func TestApplyUsersByNumber(t *testing.T) {
	got, err := baseAccounts().AddUsers([]guestwire.User{
		{Name: "alice", UID: 1001, Groups: []string{"docker"}},
		{Name: "bob", UID: 1000},
		{Name: "sudo", UID: 1002}, // a group of the base has the name
		{Name: "www-data", UID: 1003},
	}, "/bin/sh")
	check(t, err)
	for name, want := range map[string][2]int{"alice": {1001, 1001}, "bob": {1000, 1000}, "sudo": {1002, 27}, "www-data": {33, 33}} {
		if acc, err := got.LookupUser(name); err != nil || [2]int{acc.UID, acc.GID} != want {
			t.Errorf("%s: %+v, %v; want %v", name, acc, err, want)
		}
	}
	if gid, err := got.LookupGroup("docker"); err != nil || gid != 1003 {
		t.Errorf("docker: %d, %v", gid, err)
	}
}

func TestApplyUsersRefuses(t *testing.T) {
	for name, u := range map[string]guestwire.User{
		"line break in name": {Name: "a\nroot::0:0"},
		"colon in name":      {Name: "a:x"},
		"empty name":         {},
		"colon in hash":      {Name: "a", PasswordHash: "x:0:0"},
		"relative shell":     {Name: "a", Shell: "sh"},
		"colon in shell":     {Name: "a", Shell: "/bin/sh:"},
		"bad group":          {Name: "a", Groups: []string{"x,y"}},
		"root's number":      {Name: "a", UID: -1},
		"a system number":    {Name: "a", UID: 33},
	} {
		before := baseAccounts()
		if got, err := before.AddUsers([]guestwire.User{u}, "/bin/sh"); err == nil || got != before {
			t.Errorf("%s: accepted", name)
		}
	}
}

// A reboot changes nothing, and no two users share a UID.
func TestApplyUsersTwice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		users := rapid.SliceOfNDistinct(rapid.Custom(func(t *rapid.T) guestwire.User {
			return guestwire.User{
				Name:   rapid.StringMatching(`[a-z][a-z0-9]{0,5}`).Draw(t, "name"),
				Groups: rapid.SliceOfN(rapid.SampledFrom([]string{"docker", "sudo", "adm"}), 0, 3).Draw(t, "groups"),
				Sudo:   rapid.Bool().Draw(t, "sudo"),
			}
		}), 0, 6, func(u guestwire.User) string { return u.Name }).Draw(t, "users")
		for i := range users {
			if users[i].Name == "root" {
				users[i].Name = "toor"
			}
		}
		once, err := baseAccounts().AddUsers(users, "/bin/sh")
		if err != nil {
			t.Fatal(err)
		}
		twice, err := once.AddUsers(users, "/bin/sh")
		if err != nil || twice != once {
			t.Fatalf("adding the same users again changed the account files: %v\n%+v\n%+v", err, once, twice)
		}
		seen := map[string]bool{}
		for _, l := range splitLines(once.Passwd) {
			if uid := entryField(l, 2); seen[uid] {
				t.Fatalf("UID %s appears twice in\n%s", uid, once.Passwd)
			} else {
				seen[uid] = true
			}
		}
	})
}

func TestPasswordExpiry(t *testing.T) {
	for _, c := range []struct {
		u    guestwire.User
		want string
	}{
		{guestwire.User{Name: "a", PasswordHash: "$6$h", PasswordExpire: true, SSHPasswordAuth: true}, "a:$6$h:0:"},
		{guestwire.User{Name: "a", PasswordHash: "$6$h", PasswordExpire: true}, "a:$6$h:19000:"},
	} {
		got, err := Accounts{}.AddUsers([]guestwire.User{c.u}, "/bin/sh")
		if err != nil || !strings.HasPrefix(got.Shadow, c.want) {
			t.Errorf("%+v: %q, %v", c.u, got.Shadow, err)
		}
	}
}

func TestEntrypointAccount(t *testing.T) {
	a := Accounts{Passwd: "root:x:0:0::/root:/bin/bash\npostgres:x:104:110::/var/lib/postgresql:/bin/bash\n", Group: "postgres:x:110:\nssl-cert:x:109:postgres\n"}
	for _, c := range []struct {
		cfg  guestwire.Config
		want string
	}{
		{guestwire.Config{}, "root 0:0 [] /root"},
		{guestwire.Config{User: "postgres"}, "postgres 104:110 [109] /var/lib/postgresql"},
		{guestwire.Config{User: "postgres"}, "postgres 104:110 [109] /var/lib/postgresql"},
		{guestwire.Config{User: "1000:110"}, "1000 1000:110 [] /"},
	} {
		acc, err := a.EntrypointAccount(c.cfg)
		if got := fmt.Sprintf("%s %d:%d %v %s", acc.Name, acc.UID, acc.GID, acc.Groups, acc.Home); err != nil || got != c.want {
			t.Errorf("%+v: %s, %v; want %s", c.cfg, got, err, c.want)
		}
	}
	if _, err := a.EntrypointAccount(guestwire.Config{User: "gone"}); err == nil {
		t.Error("a user without an account was accepted for the entrypoint")
	}
}
