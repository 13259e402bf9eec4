package build

import (
	"bufio"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/GehirnInc/crypt/sha512_crypt"

	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// firstUID is Debian's first UID for people.
const firstUID = 1000

type accounts struct {
	Users  map[string]account `json:"users"`
	Groups map[string]int     `json:"groups"`
}

type account struct {
	UID int `json:"uid"`
	GID int `json:"gid"`
}

// readAccounts parses passwd(5) and group(5). Like the C library, it skips malformed lines.
func readAccounts(passwd, group io.Reader) (accounts, error) {
	a := accounts{Users: map[string]account{}, Groups: map[string]int{}}
	err := eachRecord(passwd, func(f []string) {
		uid, uerr := strconv.Atoi(f[2])
		if len(f) < 4 || uerr != nil {
			return
		}
		if gid, gerr := strconv.Atoi(f[3]); gerr == nil {
			a.Users[f[0]] = account{uid, gid}
		}
	})
	if err != nil {
		return a, fmt.Errorf("read passwd: %w", err)
	}
	err = eachRecord(group, func(f []string) {
		if gid, gerr := strconv.Atoi(f[2]); gerr == nil {
			a.Groups[f[0]] = gid
		}
	})
	if err != nil {
		return a, fmt.Errorf("read group: %w", err)
	}
	return a, nil
}

func eachRecord(r io.Reader, f func(fields []string)) error {
	s := bufio.NewScanner(r)
	for s.Scan() {
		if fields := strings.Split(s.Text(), ":"); len(fields) >= 3 {
			f(fields)
		}
	}
	return s.Err()
}

// assignUIDs chooses the IDs of the Formfile's users, which the guest reads from the pack. Users in
// the base keep their IDs. The others get free IDs from firstUID on, in file order, before any of
// their groups. A new user's primary group is the existing group of that name, or a new one with
// GID = UID.
func assignUIDs(users []formfile.User, base accounts) accounts {
	taken := map[int]bool{}
	for _, u := range base.Users {
		taken[u.UID] = true
	}
	for _, g := range base.Groups {
		taken[g] = true
	}
	out := accounts{Users: map[string]account{}, Groups: map[string]int{}}
	next := firstUID
	for _, u := range users {
		if have, ok := base.Users[u.Username]; ok {
			out.Users[u.Username] = have
			continue
		}
		for taken[next] {
			next++
		}
		taken[next] = true
		gid := next
		if g, ok := base.Groups[u.Username]; ok {
			gid = g
		}
		out.Users[u.Username] = account{next, gid}
		out.Groups[u.Username] = gid
	}
	return out
}

// resolveOwner resolves "user[:group]" among the accounts of img and those that the guest will add.
// of is the instruction, for the error.
func (img accounts) resolveOwner(of, text string, add accounts) (uid, gid int, err error) {
	name, group, hasGroup := strings.Cut(text, ":")
	if n, nerr := strconv.Atoi(name); nerr == nil {
		uid, gid = n, n
	} else if a, ok := add.Users[name]; ok {
		uid, gid = a.UID, a.GID
	} else if a, ok := img.Users[name]; ok {
		uid, gid = a.UID, a.GID
	} else {
		return 0, 0, &unknownOwner{of + text, name, false}
	}
	if !hasGroup {
		return uid, gid, nil
	}
	if n, nerr := strconv.Atoi(group); nerr == nil {
		return uid, n, nil
	}
	if g, ok := add.Groups[group]; ok {
		return uid, g, nil
	}
	if g, ok := img.Groups[group]; ok {
		return uid, g, nil
	}
	return 0, 0, &unknownOwner{of + text, group, true}
}

type unknownOwner struct {
	of, name string
	group    bool
}

func (e *unknownOwner) Error() string {
	what := "name"
	if e.group {
		what = "group"
	}
	return fmt.Sprintf("%s: neither the image nor a USER of the Formfile has the %s %s", e.of, what, e.name)
}

// hashRounds makes each guess at a password cost about 50 ms. Members can read a pack's hashes.
const hashRounds = 50_000

// hashPassword returns the sha512-crypt hash of a user's password. The salt is derived from the
// author's key, so builds are reproducible and nobody else can precompute tables.
func hashPassword(key ed25519.PrivateKey, pack string, u formfile.User) (string, error) {
	secret, err := hkdf.Key(sha256.New, key.Seed(), nil, "formation/passwd-salt/1", 32)
	if err != nil {
		return "", fmt.Errorf("derive salt: %w", err)
	}
	mac := hmac.New(sha256.New, secret)
	for _, s := range []string{pack, u.Username, string(u.Password)} {
		fmt.Fprintf(mac, "%d:%s", len(s), s)
	}
	// Twelve bytes are sixteen characters, the longest salt; crypt's alphabet
	// has . where base64 has +.
	salt := strings.ReplaceAll(base64.StdEncoding.EncodeToString(mac.Sum(nil)[:12]), "+", ".")
	return hashWithSalt(u, salt)
}

// saltIn returns the salt of a user's password in a pack, or another if the pack has none. It
// ignores the pack's number of rounds, which a stranger could make endless.
func saltIn(pack *rootnode.Root, name string) string {
	for _, u := range pack.Run.Users {
		if f := strings.Split(u.PasswordHash, "$"); u.Name == name && len(f) == 5 && f[3] != "" {
			return f[3]
		}
	}
	return "none"
}

func hashWithSalt(u formfile.User, salt string) (string, error) {
	hash, err := sha512_crypt.New().Generate([]byte(u.Password), []byte(fmt.Sprintf("$6$rounds=%d$%s", hashRounds, salt)))
	if err != nil {
		return "", fmt.Errorf("hash password of %s: %w", u.Username, err)
	}
	return hash, nil
}
