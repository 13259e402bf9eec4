package build

import (
	"fmt"
	"strings"

	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// PackageStore keeps the packages of INSTALL steps; *store.Store implements it.
type PackageStore interface {
	KeepPackages(install rootnode.Digest, e rootnode.Entry) error
	KeptPackages(install rootnode.Digest) (rootnode.Entry, error)
}

// LockError means that an INSTALL cannot get the packages of the lock.
type LockError struct {
	File string
	Pos  formfile.Pos
	// Dropped lists the locked packages of which the archive has only other versions. Changed lists those
	// whose version it has, with another SHA-256. Both are empty if a rebuild lacks the lock or the
	// kept packages.
	Dropped, Changed []lockfile.Package
	// Unlocked is set if a rebuild finds no part of the lock that fits the step and the base.
	Unlocked bool
}

func (e *LockError) Error() string {
	why := "the packages that INSTALL took are not on this machine"
	if e.Unlocked {
		why = "the lock is missing, or was written for another INSTALL or base"
	}
	switch {
	case len(e.Changed) > 0:
		why = "the archive has these locked versions, but with another SHA-256 than the lock: " + listPackages(e.Changed)
	case len(e.Dropped) > 0:
		why = "the archive no longer has these locked packages: " + listPackages(e.Dropped)
	}
	return fmt.Sprintf("%s:%d:%d: %s", e.File, e.Pos.Line, e.Pos.Col, why)
}

func listPackages(list []lockfile.Package) string {
	names := lists.Map(list[:min(len(list), 5)], func(p lockfile.Package) string { return p.Name + " " + p.Version })
	if more := len(list) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return strings.Join(names, ", ")
}

// A lockRequest makes an INSTALL report its packages, and keep them.
type lockRequest struct {
	Locked *lockfile.Install `json:"locked"` // nil: take the newest versions
	// Replay means that standard input has the kept packages, which replace the archive.
	Replay bool   `json:"replay"`
	Dir    string `json:"dir"` // an empty folder of the host; without Replay it gets keptName
}

// keptName is the file with the packages of one INSTALL. It is a part of the archive: the signed
// indexes and the .deb files, each under its URL without the scheme.
const keptName = "packages.tar.zst"

// A lockReply is the answer to a lockRequest.
type lockReply struct {
	Packages []lockfile.Package `json:"packages"`
	Dropped  []lockfile.Package `json:"dropped,omitempty"` // as in LockError
	Changed  []lockfile.Package `json:"changed,omitempty"` // as in LockError
	Started  bool               `json:"started"`           // all packages were there, and dpkg has run
	// Unlockable says why the step has installed packages that it can neither list nor keep.
	Unlockable string `json:"unlockable,omitempty"`
}
