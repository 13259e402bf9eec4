// Package keycache keeps a decrypted key for a while, so that a person types its password once.
//
// A background process serves one [Entry] on a Unix socket. The caller provides that process, and a folder
// that only the user can access.
//
// Guarantees: the package never sees the password, and writes no file. The key is encrypted under the
// content of its key file, so an entry is useless without that exact file. The process serves nothing
// after its deadline, also if the machine has slept or its clock was set back. It ends within a second
// after that, or after the key file or the socket has changed or gone.
//
// Not guaranteed: until then, root and every process of the user can get the key. The system may swap
// the entry out.
package keycache

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/crypto/nacl/secretbox"
)

const (
	socketSuffix  = ".key"
	nonceSize     = 24
	sealedSize    = nonceSize + ed25519.SeedSize + secretbox.Overhead
	checkInterval = 500 * time.Millisecond
	answerTimeout = 5 * time.Second
)

// Cache is the place for the key of one key file, as that file was when [For] read it.
type Cache struct {
	keyFile, socket string
	secret          [32]byte
}

// For returns the cache in dir for an encrypted key file.
func For(dir, keyFile string) (*Cache, error) {
	content, err := os.ReadFile(keyFile)
	if err != nil {
		return nil, err
	}
	c := &Cache{secret: sha256.Sum256(append([]byte("formation/keycache/1"), content...))}
	name := sha256.Sum256(c.secret[:])
	c.socket = filepath.Join(dir, hex.EncodeToString(name[:8])+socketSuffix)
	c.keyFile, err = filepath.Abs(keyFile)
	return c, err
}

// Key returns the cached key, or nil if no process serves a valid one.
func (c *Cache) Key() ed25519.PrivateKey {
	conn, err := net.DialTimeout("unix", c.socket, answerTimeout)
	if err != nil {
		return nil
	}
	defer conn.Close()
	sealed := make([]byte, sealedSize)
	if err = conn.SetDeadline(time.Now().Add(answerTimeout)); err == nil {
		_, err = io.ReadFull(conn, sealed)
	}
	seed, ok := secretbox.Open(nil, sealed[nonceSize:], (*[nonceSize]byte)(sealed), &c.secret)
	if err != nil || !ok {
		return nil
	}
	return ed25519.NewKeyFromSeed(seed)
}

// Entry is all that the background process needs. Pass it through a pipe.
type Entry struct {
	KeyFile, Socket string
	Sealed          []byte
	Lifetime        time.Duration
}

// Seal returns the entry that makes [Cache.Key] return key.
func (c *Cache) Seal(key ed25519.PrivateKey, lifetime time.Duration) Entry {
	var nonce [nonceSize]byte
	rand.Read(nonce[:])
	return Entry{c.keyFile, c.socket, secretbox.Seal(nonce[:], key.Seed(), &nonce, &c.secret), lifetime}
}

// Serve serves the entry until it ends or ctx is done, in place of any earlier one for the same key file.
// It calls ready once the socket is open.
func (e Entry) Serve(ctx context.Context, ready func() error) (err error) {
	if len(e.Sealed) != sealedSize || filepath.Ext(e.Socket) != socketSuffix {
		return errors.New("not an entry of the key cache")
	}
	keyFile, err := os.Stat(e.KeyFile)
	if err != nil {
		return err
	}
	if err := removeSocket(e.Socket); err != nil {
		return err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: e.Socket})
	if err != nil {
		return err
	}
	defer l.Close()
	socket, err := os.Stat(e.Socket)
	if err != nil {
		return err
	}
	defer func() { l.SetUnlinkOnClose(isUnchanged(e.Socket, socket)) }() // the path may belong to a successor
	end := time.Now().Add(e.Lifetime)
	isValid := func() bool {
		// The monotonic clock stops during sleep, and the wall clock can be set back.
		now := time.Now()
		return ctx.Err() == nil && now.Before(end) && now.Round(0).Before(end) && isUnchanged(e.KeyFile, keyFile) && isUnchanged(e.Socket, socket)
	}
	for err = ready(); err == nil && isValid(); {
		err = e.answerNext(l, isValid)
	}
	return err
}

// answerNext answers one connection, if that arrives within checkInterval.
func (e Entry) answerNext(l *net.UnixListener, isValid func() bool) error {
	if err := l.SetDeadline(time.Now().Add(checkInterval)); err != nil {
		return err
	}
	conn, err := l.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	} else if err != nil {
		return err
	}
	if isValid() {
		_, _ = conn.Write(e.Sealed) // fits the socket's buffer, and fails only if the caller has left
	}
	return conn.Close()
}

func isUnchanged(path string, before fs.FileInfo) bool {
	now, err := os.Stat(path)
	return err == nil && os.SameFile(before, now) && now.ModTime().Equal(before.ModTime())
}

func removeSocket(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Clear makes every key in dir unreachable at once, and returns their number.
func Clear(dir string) (count int, err error) {
	files, err := os.ReadDir(dir)
	for _, f := range files {
		if f.Type() == fs.ModeSocket && filepath.Ext(f.Name()) == socketSuffix {
			count, err = count+1, errors.Join(err, removeSocket(filepath.Join(dir, f.Name())))
		}
	}
	if err != nil {
		return 0, fmt.Errorf("clear the key cache: %w", err)
	}
	return count, nil
}
