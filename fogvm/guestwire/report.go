package guestwire

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/internal/clip"
)

// MaxReason limits a Status.Reason, in bytes. Reasons travel in signed claims, which are bounded.
const MaxReason = 256

// maxKeyText is longer than any key that an honest guest reports.
const maxKeyText = 1 << 10

// sanitized returns the part of a guest's status that the host may pass on: valid keys in canonical
// form, and short printable text. It clears an invalid key, and names it in the error.
func (s Status) sanitized() (Status, error) {
	var err1, err2 error
	s.SSHHostKey, err1 = canonicalHostKey(s.SSHHostKey)
	s.MeshKey, err2 = validateMeshKey(s.MeshKey)
	if proof, err := base64.RawStdEncoding.Strict().DecodeString(s.MeshKeyProof); err != nil || len(proof) != ed25519.SignatureSize {
		s.MeshKeyProof = ""
	}
	s.Disk, s.Written = s.Disk.sanitized(), s.Written.OrUnknown()
	s.Reason, s.MeshProblem = ClipReason(s.Reason), ClipReason(s.MeshProblem)
	s.Why = s.Why.Or(s.Reason)
	return s, errors.Join(err1, err2)
}

// canonicalHostKey returns "ssh-ed25519 BASE64" without the comment. An empty line is valid.
func canonicalHostKey(line string) (string, error) {
	if line == "" {
		return "", nil
	}
	if len(line) > maxKeyText || strings.ContainsAny(line, "\r\n") {
		return "", fmt.Errorf("SSH host key of %d bytes is not one line", len(line))
	}
	key, _, options, _, err := ssh.ParseAuthorizedKey([]byte(line))
	if err != nil {
		return "", fmt.Errorf("SSH host key: %w", err)
	}
	if key.Type() != ssh.KeyAlgoED25519 || len(options) > 0 {
		return "", fmt.Errorf("SSH host key: want a plain %s, got %s", ssh.KeyAlgoED25519, key.Type())
	}
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key))), nil
}

// validateMeshKey accepts "" or the 44 characters of a WireGuard public key.
func validateMeshKey(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	key, err := base64.StdEncoding.Strict().DecodeString(text[:min(len(text), maxKeyText)])
	if err != nil || len(key) != 32 || len(text) != base64.StdEncoding.EncodedLen(32) {
		return "", fmt.Errorf("mesh key of %d bytes is not the base64 encoding of 32 bytes", len(text))
	}
	return text, nil
}

// ClipReason turns any text into a Status.Reason: one line of printable UTF-8 of at most MaxReason
// bytes. It keeps the end of the text.
func ClipReason(s string) string {
	// Clip first because the text may be long, and again because a replacement may add bytes.
	s = clip.Printable(strings.ToValidUTF8(clip.KeepEnd(s, 2*MaxReason), "?"))
	return clip.KeepEnd(s, MaxReason)
}

// DiskUse is the usage of a disk, as the guest reports it: the host never reads a guest's file
// system. Used is rounded up to 1 % of Bytes, so that not every write causes a report.
type DiskUse struct {
	Bytes uint64 `json:"bytes"` // total space for files
	Used  uint64 `json:"used"`
}

// NewDiskUse returns the usage of a file system, from its size and free space in bytes.
func NewDiskUse(size, free uint64) DiskUse {
	step := max(size/100, 1)
	used := size - min(free, size)
	return DiskUse{Bytes: size, Used: min(size, (used+step-1)/step*step)}
}

// sanitized returns d, or zero if the guest's numbers are impossible.
func (d DiskUse) sanitized() DiskUse {
	const most = 1 << 47 // bytes: more than a VM's disk has
	if d.Bytes > most || d.Used > d.Bytes {
		return DiskUse{}
	}
	return d
}
