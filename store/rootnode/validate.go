package rootnode

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/internal/dagnode"
	"github.com/formthefog/formation/store/run"
)

var (
	dnsLabel = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	baseName = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}(:[a-zA-Z0-9._-]{1,63})?$`)
	userName = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
	kindWord = regexp.MustCompile(`^[a-z0-9][a-z0-9.+-]{0,31}$`)
	envKey   = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]{0,255}$`)
)

// IsBaseName reports whether a base may have this name, such as "debian:12".
func IsBaseName(name string) bool { return baseName.MatchString(name) }

func corruptf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

// Validate returns ErrCorrupt if a field is malformed or outside its limits.
func (r *Root) Validate() error {
	switch {
	case r.Version != r.FormatVersion():
		return corruptf("format version %d", r.Version)
	case !dnsLabel.MatchString(r.Name):
		return corruptf("pack name %q is not a DNS label", r.Name)
	case len(r.Author) != ed25519.PublicKeySize:
		return corruptf("author of %d bytes", len(r.Author))
	case r.Arch != "" && !dnsLabel.MatchString(r.Arch):
		return corruptf("architecture %.40q", r.Arch)
	case len(r.Layers) > MaxLayers:
		return corruptf("%d layers, at most %d", len(r.Layers), MaxLayers)
	case !r.Base.Defined() || r.Base.Type() != cid.DagCBOR:
		return corruptf("base is not a DAG-CBOR link")
	}
	if err := dagnode.CheckCID(r.Base); err != nil {
		return err
	}
	for i, e := range r.Layers {
		if err := e.Validate(); err != nil {
			return fmt.Errorf("layer %d: %w", i, err)
		}
		if r.Run.Confidential != "" && len(e.Verity) == 0 {
			return corruptf("layer %d of a confidential pack has no dm-verity root", i)
		}
	}
	if err := r.Source.validate(); err != nil {
		return err
	}
	if err := r.validateServices(); err != nil {
		return err
	}
	return r.Run.validate()
}

// Validate returns ErrCorrupt if a field is malformed or outside its limits.
func (b *Base) Validate() error {
	switch {
	case b.Version != b.FormatVersion():
		return corruptf("format version %d", b.Version)
	case !baseName.MatchString(b.Name):
		return corruptf("base name %q", b.Name)
	case len(b.Author) != ed25519.PublicKeySize:
		return corruptf("author of %d bytes", len(b.Author))
	case !b.Kernel.Root.Defined() || !b.Rootfs.Root.Defined():
		return corruptf("a base needs a kernel and a root file system")
	}
	for _, e := range b.Entries() {
		if err := e.Validate(); err != nil {
			return fmt.Errorf("%s: %w", e.Kind, err)
		}
	}
	return b.validateRuntime()
}

// Validate returns ErrCorrupt if a field is malformed or outside its limits.
func (e Entry) Validate() error {
	switch {
	case !e.Root.Defined() || (e.Root.Type() != cid.Raw && e.Root.Type() != cid.DagProtobuf):
		return corruptf("entry root is not a file")
	case e.Size <= 0:
		return corruptf("entry of %d bytes", e.Size)
	case len(e.SHA256) != sha256.Size:
		return corruptf("entry hash of %d bytes", len(e.SHA256))
	case len(e.Files) != 0 && len(e.Files) != sha256.Size:
		return corruptf("digest of files of %d bytes", len(e.Files))
	case len(e.Verity) != 0 && (len(e.Verity) != sha256.Size || e.Size%VerityBlock != 0):
		return corruptf("dm-verity root of %d bytes for an image of %d bytes", len(e.Verity), e.Size)
	case !kindWord.MatchString(e.Kind) || !kindWord.MatchString(e.Format):
		return corruptf("entry kind %q, format %q", e.Kind, e.Format)
	}
	if _, err := MinChunkSize(e.Chunker); err != nil {
		return err
	}
	return dagnode.CheckCID(e.Root)
}

// MinChunkSize returns the smallest chunk that a chunker produces, apart from the last one. This
// limits the number of leaves that an image of a declared size can have.
func MinChunkSize(chunker string) (int64, error) {
	if chunker == DefaultChunker {
		return 128 << 10, nil
	}
	if size, ok := strings.CutPrefix(chunker, "size-"); ok {
		n, err := strconv.ParseInt(size, 10, 64)
		if err == nil && n >= 16<<10 && n <= chunks.MaxSize {
			return n, nil
		}
	}
	return 0, corruptf("chunker %q is not %q or size-16384 … size-%d", chunker, DefaultChunker, chunks.MaxSize)
}

func (c RunConfig) validate() error {
	switch {
	case c.VCPU < 0 || c.VCPU > 128:
		return corruptf("%d vCPUs", c.VCPU)
	case c.MemoryBytes > 256000<<20:
		return corruptf("%d bytes of memory", c.MemoryBytes)
	case c.DiskBytes > 65535<<30:
		return corruptf("%d bytes of disk", c.DiskBytes)
	case c.Replicas < 0 || c.Replicas > 64:
		return corruptf("%d replicas", c.Replicas)
	case c.Workdir != "" && !strings.HasPrefix(c.Workdir, "/"):
		return corruptf("working directory %q is not absolute", c.Workdir)
	}
	for _, u := range c.Users {
		if !userName.MatchString(u.Name) {
			return corruptf("user name %q", u.Name)
		}
	}
	for _, v := range c.Env {
		if !envKey.MatchString(v.Key) && (c.Image == "" || !run.IsImageVariable(v.Key)) || strings.ContainsRune(v.Value, 0) {
			return corruptf("variable %q", v.Key)
		}
	}
	for _, a := range c.Entrypoint {
		if strings.ContainsRune(a, 0) {
			return corruptf("entrypoint with a zero byte")
		}
	}
	for _, p := range c.Expose {
		if p.Port < 1 || p.Port > 65535 || p.ServedAs < 0 || p.ServedAs > 65535 || (p.Proto != "tcp" && p.Proto != "udp") {
			return corruptf("port %d/%s", p.Port, p.Proto)
		}
	}
	if err := c.Settings.Check(); err != nil {
		return corruptf("%v", err)
	}
	return nil
}
