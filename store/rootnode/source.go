package rootnode

import (
	"crypto/sha256"
	"slices"
)

// SourceRecord identifies what a Formfile's pack was built from. The author declares it, and only a
// rebuild verifies it. It contains no links, so that fetching or pinning a pack needs nothing more.
type SourceRecord struct {
	// Digest covers the steps, the files that they read from the context, and the locked packages.
	Digest Digest `json:"digest" cbor:"digest"`
	// Installs has the digest of each INSTALL's part of the lock.
	Installs []Digest `json:"installs,omitempty" cbor:"installs,omitempty"`
}

// MaxInstalls limits SourceRecord.Installs to the steps that a Formfile may have.
const MaxInstalls = 128

func (s *SourceRecord) validate() error {
	isBad := func(d Digest) bool { return len(d) != sha256.Size }
	if s != nil && (isBad(s.Digest) || len(s.Installs) > MaxInstalls || slices.ContainsFunc(s.Installs, isBad)) {
		return corruptf("the record of the source is malformed")
	}
	return nil
}
