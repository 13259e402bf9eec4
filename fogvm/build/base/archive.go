package base

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// archiveKeys are the public keys of Debian's archive. They are embedded because the keyrings of
// some releases lack the keys of newer ones.
//
//go:embed keys/debian-archive-keyring.gpg
var archiveKeys []byte

// writeKeys writes the archive's keys where apt can read them: below dir if we are root, otherwise
// in the system's temporary folder.
func writeKeys(dir string, root bool) (path string, remove func() error, err error) {
	if !root {
		dir = "" // the users of a namespace may be unable to enter our folders
	}
	dir, err = os.MkdirTemp(dir, "formation-keys-")
	if err != nil {
		return "", nil, fmt.Errorf("the archive's keys: %w", err)
	}
	path = filepath.Join(dir, "debian-archive-keyring.gpg")
	err = errors.Join(os.Chmod(dir, 0o755), os.WriteFile(path, archiveKeys, 0o644), os.Chmod(path, 0o644))
	if err == nil && strings.ContainsAny(path, " \t[]\"") {
		err = fmt.Errorf("apt cannot read %q: set TMPDIR to a folder without spaces and brackets", path)
	}
	if err != nil {
		return "", nil, errors.Join(fmt.Errorf("the archive's keys: %w", err), os.RemoveAll(dir))
	}
	return path, func() error { return os.RemoveAll(dir) }, nil
}

// snapshotTime matches the timestamp in a URL of snapshot.debian.org or one of its mirrors.
var snapshotTime = regexp.MustCompile(`/[0-9]{8}T[0-9]{6}Z(/|$)`)

// aptSources returns the lines of sources.list for the base. With signed-by, apt trusts only the
// given keys, regardless of the host's keys.
func aptSources(o Options, keys string) []string {
	line := func(mirror, suite string) string {
		options := "signed-by=" + keys
		if snapshotTime.MatchString(mirror) {
			// The Release files of an old snapshot have expired.
			options += " check-valid-until=no"
		}
		return "deb [" + options + "] " + mirror + " " + suite + " main"
	}
	return []string{line(o.Mirror, o.Suite), line(o.Mirror, o.Suite+"-updates"), line(o.SecurityMirror, o.Suite+"-security")}
}

// DefaultSecurityMirror serves the security updates of every suite.
const DefaultSecurityMirror = "http://deb.debian.org/debian-security"

// securityMirror returns the security archive that belongs to a mirror. A snapshot has one with the
// same timestamp; other mirrors may have one at MIRROR-security.
func securityMirror(ctx context.Context, mirror, suite string) string {
	if mirror == DefaultMirror {
		return DefaultSecurityMirror
	}
	if at := snapshotTime.FindStringIndex(mirror); at != nil && strings.HasSuffix(mirror[:at[0]], "/debian") {
		return mirror[:at[0]] + "-security" + mirror[at[0]:]
	}
	beside := mirror + "-security"
	if _, err := releaseDate(ctx, beside, suite+"-security"); err != nil {
		return DefaultSecurityMirror
	}
	return beside
}
