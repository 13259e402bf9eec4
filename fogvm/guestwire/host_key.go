package guestwire

import (
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/internal/bounded"
)

// HostKeySeed is the private part of an ed25519 SSH host key. Printing it does not reveal it.
type HostKeySeed []byte

// NewHostKeySeed generates a key.
func NewHostKeySeed() HostKeySeed {
	_, key, _ := ed25519.GenerateKey(nil) // never fails (crypto/rand)
	return key.Seed()
}

// String hides the seed.
func (HostKeySeed) String() string { return "[host key]" }

// GoString hides the seed.
func (s HostKeySeed) GoString() string { return s.String() }

// Public returns the key as in Status.SSHHostKey, or "" if s is not a seed.
func (s HostKeySeed) Public() string {
	if len(s) != ed25519.SeedSize {
		return ""
	}
	key, _ := ssh.NewPublicKey(ed25519.NewKeyFromSeed(s).Public()) // fails only for other types of keys
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
}

// EncodeFile returns a valid seed as a key file for OpenSSH.
func (s HostKeySeed) EncodeFile() ([]byte, error) {
	block, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(s), "")
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(block), nil
}

// ParseHostKey reads an OpenSSH key file, which must have an ed25519 key.
func ParseHostKey(file []byte) (HostKeySeed, error) {
	key, err := ssh.ParseRawPrivateKey(file)
	if err != nil {
		return nil, fmt.Errorf("parse host key: %w", err)
	}
	ed, ok := key.(*ed25519.PrivateKey)
	if !ok {
		return nil, errors.New("parse host key: it is not an ed25519 key")
	}
	return ed.Seed(), nil
}

// NewHostKey generates an SSH host key and returns its public half.
func NewHostKey() (public string, err error) { return NewHostKeySeed().Public(), nil }

// maxHostKeyFile is ten times the size of a key file.
const maxHostKeyFile = 4 << 10

// ReadHostKey reads the key on a guest's disk. A stored disk may have a key for which the node has no seed.
// openExec starts a command in that guest.
func ReadHostKey(ctx context.Context, openExec func(ExecRequest) (net.Conn, error)) (HostKeySeed, error) {
	conn, err := openExec(ExecRequest{Argv: []string{"cat", hostKeyLink}, User: "root", Workdir: "/"})
	if err != nil {
		return nil, err
	}
	file := bounded.Buffer{Max: maxHostKeyFile}
	code, err := RunExec(ctx, conn, ExecIO{Stdin: strings.NewReader(""), Stdout: &file, Stderr: io.Discard})
	if err != nil {
		return nil, err
	}
	if code != 0 {
		return nil, fmt.Errorf("cat %s exited with code %d", hostKeyLink, code)
	}
	return ParseHostKey(file.Bytes)
}

// HostKeyPath is on the writable disk but outside the root file system. So an image cannot supply
// the key, and a commit does not include it.
const HostKeyPath = DiskHome + "/ssh_host_ed25519_key"

const hostKeyLink = "/run/formation/disk/ssh_host_ed25519_key" // see DisksHome
