package login

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// The newest keys are written last, in whatever order the guest handles the host's messages.
func TestKeyring(t *testing.T) {
	cfg := guestwire.Config{Users: []guestwire.User{{Name: "bob"}}, SSHKeys: []string{"configured"}}
	for _, c := range []struct {
		name  string
		steps []string // "configure" or the key of a replacement
		want  []string // what is written
	}{
		{"configured", []string{"configure"}, []string{"bob configured"}},
		{"replaced", []string{"configure", "new"}, []string{"bob configured", "bob new"}},
		{"replaced during boot", []string{"new", "configure"}, []string{"bob new"}},
		{"replaced twice during boot", []string{"new", "newer", "configure", "newest"}, []string{"bob newer", "bob newest"}},
		{"none", []string{"", "configure"}, []string{"bob "}},
	} {
		var got []string
		k := &Keyring{Write: func(users []guestwire.User, owner []string) error {
			line := ""
			for _, u := range users {
				line += u.Name + " "
			}
			for _, key := range owner {
				line += key
			}
			got = append(got, line)
			return nil
		}}
		for _, s := range c.steps {
			var err error
			if s == "configure" {
				err = k.ApplyConfig(cfg)
			} else {
				err = k.ReplaceOwnerKeys([]string{s})
			}
			check(t, err)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: wrote %q, want %q", c.name, got, c.want)
		}
	}
}

// The files of two key lists never mix.
func TestKeyringWritesOneAtATime(t *testing.T) {
	writing, last := false, ""
	k := &Keyring{Write: func(_ []guestwire.User, owner []string) error {
		if writing {
			t.Error("two writers")
		}
		writing = true
		defer func() { writing = false }()
		last = owner[0]
		return nil
	}}
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() {
			if err := k.ReplaceOwnerKeys([]string{fmt.Sprint("key ", i)}); err != nil {
				t.Error(err)
			}
		})
	}
	all.Go(func() {
		if err := k.ApplyConfig(guestwire.Config{SSHKeys: []string{"configured"}}); err != nil {
			t.Error(err)
		}
	})
	all.Wait()
	if last != k.owner[0] {
		t.Errorf("the last key written is %q, but the keyring has %q", last, k.owner[0])
	}
}

func TestKeysOpenOnlyTheirAccounts(t *testing.T) {
	_, ownerLine, owner := newTestKey(t)
	_, bobLine, bob := newTestKey(t)
	k := &Keyring{owner: []string{ownerLine}, users: []guestwire.User{{Name: "bob", DisableRoot: true, SSHKeys: []string{bobLine}}}}
	for _, c := range []struct {
		acc        Account
		owner, bob bool
	}{{Account{Name: "bob", UID: 1000}, true, true}, {Account{Name: "postgres", UID: 70}, true, false}, {Account{Name: "toor"}, false, false}} {
		if o, b := k.IsAuthorized(c.acc, owner.PublicKey().Marshal()), k.IsAuthorized(c.acc, bob.PublicKey().Marshal()); o != c.owner || b != c.bob {
			t.Errorf("%s: the owner's key is authorized: %v, bob's key: %v", c.acc.Name, o, b)
		}
	}
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newTestKey(t *testing.T) (private []byte, public string, signer ssh.Signer) {
	seed := guestwire.NewHostKeySeed()
	private = orPanic(seed.EncodeFile())
	return private, seed.Public(), orPanic(ssh.ParsePrivateKey(private))
}
