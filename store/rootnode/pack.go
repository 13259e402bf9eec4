// Package rootnode defines, encodes and validates the root nodes of packs and bases. It has no storage
// and no network, so a guest can link it.
//
// It checks neither signatures nor that an encoding is canonical. Package store checks both before it
// accepts a node. A reader who knows the node's CID needs neither.
package rootnode

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/run"
)

// Format versions of root nodes. Other versions are rejected.
const (
	Version = 1
	// ImageVersion is the version of a pack made of a container image (run.Settings.Image).
	// A reader of Version would stack its layers on Debian and run it as root, so it must refuse the pack.
	ImageVersion = 2
)

// Limits of a pack.
const (
	MaxRoot   = 64 << 10 // bytes of a root node
	MaxLayers = 64       // layers of a pack
)

// ErrCorrupt means that bytes do not match their hash, size or shape. It is store.ErrCorrupt.
var ErrCorrupt = chunks.ErrCorrupt

// Root is the root node of a Formpack: everything needed to run it, linked by hash. Its CID names
// the pack. The store keeps and relays the original bytes, so keys that this version does not know
// survive.
type Root struct {
	Version     int           `json:"version"`     // set by PutPack
	Name        string        `json:"name"`        // a DNS label
	Description string        `json:"description"` // free text, may be empty
	Base        cid.Cid       `json:"base"`        // root node of the base, always present
	Layers      []Entry       `json:"layers"`      // overlay diffs on the base, topmost first
	Run         RunConfig     `json:"run"`
	Parent      *cid.Cid      `json:"parent,omitempty"`  // the pack that this one was committed from; never fetched
	Message     string        `json:"message,omitempty"` // the commit message
	Salt        []byte        `json:"salt,omitempty"`    // for password hashes; recorded to make builds reproducible
	Source      *SourceRecord `json:"source,omitempty"`  // nil unless a Formfile was built

	// Arch is the architecture of the base, as GOARCH, or "" for amd64. PutPack sets it.
	Arch string `json:"arch,omitempty"`

	// Author is the key that made the root's detached signature. PutPack sets it.
	Author ed25519.PublicKey `json:"author"`
}

// FormatVersion returns the version that the pack's content requires.
func (r *Root) FormatVersion() int {
	if r.Run.Confidential != "" {
		return ConfidentialVersion
	}
	if len(r.Run.Services) > 0 {
		return ServicesVersion
	}
	if r.Run.Image != "" {
		return ImageVersion
	}
	return Version
}

// RunConfig describes how to run a pack. A zero value means that the pack does not set the field.
// Add new settings to run.Settings, not here.
type RunConfig struct {
	VCPU        int      `json:"vcpu" cbor:"vcpu"`                                 // 1–128
	MemoryBytes uint64   `json:"memory_bytes" cbor:"memory"`                       // bytes
	DiskBytes   uint64   `json:"disk_bytes" cbor:"disk"`                           // bytes of the writable disk, without volumes
	Users       []User   `json:"users,omitempty" cbor:"users,omitempty"`           // in Formfile order
	Env         []EnvVar `json:"env,omitempty" cbor:"env,omitempty"`               // in Formfile order; the last one wins
	Workdir     string   `json:"workdir,omitempty" cbor:"workdir,omitempty"`       // absolute
	Entrypoint  []string `json:"entrypoint,omitempty" cbor:"entrypoint,omitempty"` // argv; a shell form is ["/bin/sh","-c",…]
	Expose      []Port   `json:"expose,omitempty" cbor:"expose,omitempty"`         // in Formfile order
	Health      *Health  `json:"health,omitempty" cbor:"health,omitempty"`         // nil: ready when its ports listen, or after 10 s without ports
	Restart     string   `json:"restart,omitempty" cbor:"restart,omitempty"`       // always | on-failure | never
	Init        string   `json:"init,omitempty" cbor:"init,omitempty"`             // agent | systemd
	Partition   string   `json:"partition,omitempty" cbor:"partition,omitempty"`   // keep | stop-minority | fence
	Replicas    int      `json:"replicas,omitempty" cbor:"replicas,omitempty"`     // 1–64; 0: chosen when the pack is shipped
	GPU         []GPU    `json:"gpu,omitempty" cbor:"gpu,omitempty"`               // requested devices
	Labels      []EnvVar `json:"labels,omitempty" cbor:"labels,omitempty"`         // free annotations, without a scope

	// BorrowedBytes is the part of MemoryBytes that a node lends only while it can spare it.
	BorrowedBytes uint64 `json:"borrowed_memory_bytes,omitempty" cbor:"borrowed,omitempty"`

	// Services, if set, run instead of an entrypoint. A service comes after those that it depends on.
	Services []Service `json:"services,omitempty" cbor:"services,omitempty"`

	run.Settings // copied unchanged from the Formfile and to the guest
}

// HostDisk returns the bytes that a replica needs on its host: its disk and its volumes.
func (c *RunConfig) HostDisk() uint64 { return c.DiskBytes + c.VolumeBytes() }

// User is an account in the guest. Its password is already hashed.
type User struct {
	Name              string   `json:"name" cbor:"name"`
	UID               int      `json:"uid,omitempty" cbor:"uid,omitempty"`            // the ID that COPY --chown used; 0: the guest chooses
	PasswordHash      string   `json:"password_hash,omitempty" cbor:"hash,omitempty"` // crypt(3), $6$…
	SSHAuthorizedKeys []string `json:"ssh_authorized_keys,omitempty" cbor:"keys,omitempty"`
	Groups            []string `json:"groups,omitempty" cbor:"groups,omitempty"`
	Shell             string   `json:"shell,omitempty" cbor:"shell,omitempty"`
	Sudo              bool     `json:"sudo,omitempty" cbor:"sudo,omitempty"`
	LockPassword      bool     `json:"lock_passwd,omitempty" cbor:"lock,omitempty"`
	SSHPasswordAuth   bool     `json:"ssh_pwauth,omitempty" cbor:"pwauth,omitempty"`
	DisableRoot       bool     `json:"disable_root,omitempty" cbor:"noroot,omitempty"`
	ExpirePassword    bool     `json:"chpasswd_expire,omitempty" cbor:"expire,omitempty"`
}

// EnvVar is one variable. Scope is "system", "user:NAME" or "service:NAME".
type EnvVar struct {
	Scope string `json:"scope,omitempty" cbor:"scope,omitempty"`
	Key   string `json:"key" cbor:"key"`
	Value string `json:"value" cbor:"value"`
}

// Port is a port the guest listens on.
type Port struct {
	Port   int    `json:"port" cbor:"port"`   // 1–65535
	Proto  string `json:"proto" cbor:"proto"` // tcp | udp
	Public bool   `json:"public,omitempty" cbor:"public,omitempty"`
	Sticky bool   `json:"sticky,omitempty" cbor:"sticky,omitempty"` // a client stays on one replica
	// ServedAs is the number of a public port at ingress nodes; 0 means Port.
	ServedAs int `json:"served_as,omitempty" cbor:"served_as,omitempty"`
}

// Health is a check run inside the guest. Durations are milliseconds.
type Health struct {
	Kind     string   `json:"kind" cbor:"kind"`                           // cmd | tcp | http
	Command  []string `json:"command,omitempty" cbor:"command,omitempty"` // argv, kind cmd
	Port     int      `json:"port,omitempty" cbor:"port,omitempty"`       // kinds tcp and http
	Path     string   `json:"path,omitempty" cbor:"path,omitempty"`       // kind http
	Host     string   `json:"host,omitempty" cbor:"host,omitempty"`       // kind http: the Host header
	Interval int64    `json:"interval_ms,omitempty" cbor:"interval,omitempty"`
	Timeout  int64    `json:"timeout_ms,omitempty" cbor:"timeout,omitempty"`
	Retries  int      `json:"retries,omitempty" cbor:"retries,omitempty"`
}

// GPU is a request for Count devices of one model.
type GPU struct {
	Model string `json:"model" cbor:"model"`
	Count int    `json:"count" cbor:"count"`
}

// Base is the system image that packs build on. The kernel and its modules are separate from the
// root file system, because a kernel update changes most of an image.
type Base struct {
	Version       int      `json:"version"` // set by PutBase
	Name          string   `json:"name"`    // "debian:12"
	Kernel        Entry    `json:"kernel"`  // vmlinuz
	Initrd        Entry    `json:"initrd"`  // cpio of the modules needed to find the root, and their load order
	Modules       Entry    `json:"modules"` // squashfs, a lower layer with usr/lib/modules
	Rootfs        Entry    `json:"rootfs"`  // squashfs, the lowest layer
	Packages      []string `json:"packages,omitempty"`
	KernelVersion string   `json:"kernel_version,omitempty"`
	Arch          string   `json:"arch,omitempty"`
	Provenance    string   `json:"provenance,omitempty"` // human-readable record of how it was built

	// AsBuilt is nil unless WithKernelOf has replaced the kernel.
	AsBuilt *Contents `json:"-"`

	// Only a confidential base has these. Its Initrd is the whole initramfs, with the agent.
	Firmware Entry    `json:"firmware,omitzero"`
	Runtime  *Runtime `json:"runtime,omitempty"`

	Author ed25519.PublicKey `json:"author"` // set by PutBase
}

// Entries lists the base's images, lowest layer last; absent ones are left out.
func (b *Base) Entries() []Entry {
	return lists.Filter([]Entry{b.Firmware, b.Kernel, b.Initrd, b.Modules, b.Rootfs}, func(e Entry) bool { return e.Root.Defined() })
}

// SameFiles reports whether both bases contain the same system. Kernels may be compressed
// differently, so it compares their version and the package lists. A stored base may lack the digest of
// its root's files; it is then compared by packages and provenance.
func (b *Base) SameFiles(o *Base) bool {
	same := b.Rootfs.SameFiles(o.Rootfs)
	if !same && (len(b.Rootfs.Files) == 0 || len(o.Rootfs.Files) == 0) {
		same = len(b.Packages) > 0 && slices.Equal(b.Packages, o.Packages) && b.Provenance != "" && b.Provenance == o.Provenance
	}
	return same && (b.Modules.SameFiles(o.Modules) || b.KernelVersion == o.KernelVersion && slices.Equal(b.Packages, o.Packages))
}

// Entry is one image of a pack or a base.
type Entry struct {
	Kind    string  `json:"kind"`    // firmware | kernel | initrd | modules | rootfs | layer
	Root    cid.Cid `json:"root"`    // of the UnixFS DAG; the CID other IPFS tools give the file
	Size    int64   `json:"size"`    // bytes of the file
	SHA256  Digest  `json:"sha256"`  // of the whole file, 32 bytes
	Format  string  `json:"format"`  // squashfs | vmlinuz | cpio | raw
	Chunker string  `json:"chunker"` // how the file was split, usually DefaultChunker
	// Files is the digest of the files in the image, independent of compression. A stored pack may lack
	// it. The author declares it, and nothing verifies it.
	Files Digest `json:"files,omitempty"`
	// Verity is the image's dm-verity root: sha256, hash type 1, blocks of VerityBlock bytes, no salt
	// and no superblock. A confidential guest checks every block that it reads against it.
	Verity Digest `json:"verity,omitempty"`
}

// SameFiles reports whether two images contain the same files. Their roots can still differ,
// because two versions of the compressor produce different bytes.
func (e Entry) SameFiles(o Entry) bool {
	return e.Kind == o.Kind && (e.Root.Equals(o.Root) || len(e.Files) > 0 && bytes.Equal(e.Files, o.Files))
}

// SameFiles reports whether two lists of images contain the same files in the same order.
func SameFiles(a, b []Entry) bool { return slices.EqualFunc(a, b, Entry.SameFiles) }

// DefaultChunker makes content-defined chunks of 128–512 KiB, so that an updated image reuses most
// chunks of the previous one.
const DefaultChunker = "buzhash"

// Digest is a SHA-256, hex in text and JSON.
type Digest []byte

// MarshalText writes hex.
func (d Digest) MarshalText() ([]byte, error) { return []byte(hex.EncodeToString(d)), nil }

// UnmarshalText reads hex of any length. Users of a Digest check its length.
func (d *Digest) UnmarshalText(text []byte) (err error) {
	*d, err = hex.DecodeString(string(text))
	return err
}

// PackArch returns the Root.Arch of a pack on this base. It is "" for amd64, as in stored packs, so that their CIDs stay.
func (b *Base) PackArch() string {
	if b.Arch == "amd64" {
		return ""
	}
	return b.Arch
}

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
