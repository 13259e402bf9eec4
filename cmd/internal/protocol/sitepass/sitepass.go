// Package sitepass is the format of a site's password: the value of the secret [SecretName].
//
// The value has a salted scrypt hash, and never the password. It travels, moves and is backed up like every
// secret, so only the owner can set it, and only the instance's hosts and guests can read it.
package sitepass

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/crypto/scrypt"
)

// SecretName names the secret with the password of an instance's site.
const SecretName = "formation.site-password"

// Nodes that check passwords set Label to Checked. An instance with a password requires the label, because
// a node without it would serve the site to everybody.
const (
	Label   = "formd.passwords"
	Checked = "checked"
)

// DefaultUser is the user name, unless the owner chooses.
const DefaultUser = "guest"

// Limits of what an owner can choose.
const (
	MinPassword = 8   // characters
	MaxPassword = 256 // bytes
	maxUser     = 64  // bytes
	maxPorts    = 64
)

// method has fixed costs, so that no owner can choose how much work a host does.
const (
	method             = "scrypt-32768-8-1"
	saltSize, hashSize = 16, 32
)

// Verifier checks a user name and a password.
type Verifier struct {
	Method string `json:"method"`
	User   string `json:"user"`
	Salt   []byte `json:"salt"`
	Hash   []byte `json:"hash"`
	// Except lists the public TCP ports that need no password. The site's own port always needs it.
	Except []int `json:"except,omitempty"`
}

// New hashes a password with a new salt. Its errors are for the user, and do not contain the password.
func New(user, password string, except []int) (v Verifier, err error) {
	switch {
	case !isPlainText(password):
		return v, errors.New("the password must be one line of UTF-8 text, without control characters")
	case utf8.RuneCountInString(password) < MinPassword:
		return v, fmt.Errorf("the password must have at least %d characters", MinPassword)
	case len(password) > MaxPassword:
		return v, fmt.Errorf("the password must have at most %d bytes", MaxPassword)
	}
	v = Verifier{Method: method, User: user, Salt: make([]byte, saltSize), Except: except}
	rand.Read(v.Salt)
	if v.Hash, err = v.hash(password); err != nil {
		return v, err
	}
	return v, v.check()
}

// Parse reads the result of Encode.
func Parse(value []byte) (v Verifier, err error) {
	if json.Unmarshal(value, &v) != nil {
		return Verifier{}, errors.New("the value is not a site's password")
	}
	return v, v.check()
}

// Encode returns the value of the secret.
func (v Verifier) Encode() ([]byte, error) { return json.Marshal(v) }

func (v Verifier) check() error {
	switch {
	case v.Method != method || len(v.Salt) != saltSize || len(v.Hash) != hashSize:
		return errors.New("the value is not a site's password that this version can check")
	case v.User == "" || len(v.User) > maxUser || !isPlainText(v.User) || strings.Contains(v.User, ":"):
		return fmt.Errorf("the user name %.80q must have 1 to %d bytes, and no colon or control character", v.User, maxUser)
	case len(v.Except) > maxPorts:
		return fmt.Errorf("at most %d ports can be without the password", maxPorts)
	}
	return nil
}

func isPlainText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

func (v Verifier) hash(password string) ([]byte, error) {
	return scrypt.Key([]byte(password), v.Salt, 32768, 8, 1, hashSize)
}

// Accepts takes about 0.1 s and 32 MiB, whichever of the two is wrong.
func (v Verifier) Accepts(user, password string) bool {
	hash, err := v.hash(password)
	// HMAC pads its key with zero bytes, so scrypt alone would accept a password that ends in some.
	return err == nil && subtle.ConstantTimeCompare(hash, v.Hash)&subtle.ConstantTimeCompare([]byte(user), []byte(v.User)) == 1 && isPlainText(password)
}
