package run

import (
	"regexp"
	"strconv"
	"strings"
)

// A commit keeps files with credentials out of its pack. It puts them into a tar.gz archive, which
// is split into secrets of the instance. Settings.PrivateFiles is the ID of that archive.

// Limits of an archive of private files.
const (
	MaxPrivateParts = 24      // secrets
	MaxPrivateBytes = 4 << 20 // before compression
)

const privatePrefix = "formation.files."

var privateID = regexp.MustCompile(`^[0-9a-f]{16}$`)

// PrivateSecret returns the secret name for part n, from 0, of an archive of private files.
func PrivateSecret(id string, n int) string { return privatePrefix + id + "." + strconv.Itoa(n) }

// PrivateArchiveOf returns the ID of the archive that a secret is a part of, or "".
func PrivateArchiveOf(secret string) string {
	rest, ok := strings.CutPrefix(secret, privatePrefix)
	if id, _, _ := strings.Cut(rest, "."); ok && privateID.MatchString(id) {
		return id
	}
	return ""
}
