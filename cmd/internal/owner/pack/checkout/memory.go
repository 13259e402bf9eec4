package checkout

import (
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/whole"
)

// The memory is a file of keys, the oldest first. A key that is damaged or dropped only keeps a file.
const (
	keyBytes = 16
	maxKeys  = 1 << 20
)

// key stands for one version of one mounted file, or of one variable.
type key [keyBytes]byte

func makeKey(target, rel, content string) key {
	sum := sha256.Sum256([]byte(target + "\x00" + rel + "\x00" + content))
	return key(sum[:])
}

// Checkout is a project's folder, with the memory of the files that it has had.
type Checkout struct {
	// Pruned are absolute paths at and below which every lacking file counts as deleted.
	Pruned []string

	file      string
	keys      []byte
	had       map[key]bool
	mounts    []Mount
	variables []key
}

// Open reads the memory of the folder dir. It is kept in git's own folder, or else below home. A new
// folder at the same path, and a copy at another path, start without memory.
func Open(ctx context.Context, dir, home string) (*Checkout, error) {
	birth, err := identifyFolder(dir)
	if err != nil {
		return nil, &fs.PathError{Op: "stat", Path: dir, Err: err}
	}
	if r := findRepository(ctx, dir); r != nil {
		home = filepath.Join(r.gitDir, "formation")
	}
	name := makeKey(dir, birth, "")
	c := &Checkout{file: filepath.Join(home, "checkouts", hex.EncodeToString(name[:])), had: map[key]bool{}}
	if c.keys, err = os.ReadFile(c.file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	c.keys = c.keys[:len(c.keys)/keyBytes*keyBytes]
	for k := range slices.Chunk(c.keys, keyBytes) {
		c.had[key(k)] = true
	}
	return c, nil
}

// Add notes a mount for Save.
func (c *Checkout) Add(m Mount) { c.mounts = append(c.mounts, m) }

// Save remembers the present files of the added mounts, and the added variables.
func (c *Checkout) Save(ctx context.Context) error {
	before := len(c.keys)
	add := func(k key) {
		if !c.had[k] {
			c.had[k], c.keys = true, append(c.keys, k[:]...)
		}
	}
	for _, k := range c.variables {
		add(k)
	}
	for _, m := range c.mounts {
		for rel := range m.Secrets {
			add(makeKey(m.Target, rel, Secret))
		}
		for rel := range m.Files {
			content, err := identifyLocal(filepath.Join(m.Local, rel))
			if err := errors.Join(err, ctx.Err()); err != nil {
				return err
			}
			add(makeKey(m.Target, rel, content))
		}
	}
	if len(c.keys) == before {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(c.file), 0o755); err != nil {
		return err
	}
	return whole.Write(c.file, c.keys[max(0, len(c.keys)-maxKeys*keyBytes):], 0o600) // a key confirms a guess of a password
}

func identifyLocal(name string) (string, error) {
	info, err := os.Lstat(name)
	switch {
	case err != nil:
		return "", err
	case info.Mode().Type() == fs.ModeSymlink:
		target, err := os.Readlink(name)
		if err != nil {
			return "", err
		}
		return identifyContent(strings.NewReader(target), int64(len(target)))
	case !info.Mode().IsRegular():
		return Folder, nil
	}
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return identifyContent(f, info.Size())
}

// identifyContent returns the ID of a git blob.
func identifyContent(content io.WriterTo, size int64) (string, error) {
	sum := sha1.New()
	fmt.Fprintf(sum, "blob %d\x00", size)
	_, err := content.WriteTo(sum)
	return hex.EncodeToString(sum.Sum(nil)), err
}
